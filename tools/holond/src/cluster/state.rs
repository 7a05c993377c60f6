//! The mutable state of the cluster as this node knows it.

use super::cordons::Cordons;
use super::load::NodeInfo;
use super::membership::{Member, Membership};
use super::record::JobRecord;
use super::requests::UpdateJobs;
use super::table::JobTable;
use super::Cluster;
use crate::config::{Config, Shared};
use crate::host::cgroup::Instance;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// The mutable state of the daemon, protected by one mutex.
#[derive(Default)]
pub(crate) struct State {
    /// Peers in session.
    pub(crate) up: BTreeSet<u32>,
    /// All known jobs.
    pub(crate) jobs: JobTable,
    /// Jobs of this home that began later and are not among them have ended.
    pub(crate) jobs_whole_since: Option<String>,
    /// Cordoned nodes, with reasons.
    pub(crate) cordons: Cordons,
    /// The latest word of each node's daemon.
    pub(crate) loads: BTreeMap<u32, NodeInfo>,
    /// Peers that have told what they know since they came up.
    pub(crate) synced: BTreeSet<u32>,
    /// Configured peers that are not in session, and since when.
    pub(crate) down_since: BTreeMap<u32, Instant>,
    /// Of these, those that are given up, or about whom the others are asked.
    pub(crate) given_up: BTreeSet<u32>,
    /// Of these, those that were drained and said that they leave.
    pub(crate) left: BTreeSet<u32>,
    /// Homes that are to be asked whether they still have their jobs.
    pub(crate) doubtful: BTreeSet<u32>,
    /// Jobs of homes that are gone that are being decided about.
    pub(crate) deciding: BTreeSet<u32>,
    /// Inits of an earlier daemon whose job is not known here yet.
    pub(crate) unclaimed: BTreeSet<Instance>,
    /// The life of each peer's daemon that we know.
    pub(crate) lives: BTreeMap<u32, u64>,
    /// Of whom more than half make a quorum.
    pub(crate) membership: Membership,
    /// Slots that nodes.toml has no more, and that the module still hears.
    pub(crate) removed: BTreeSet<u32>,
    /// What of each peer's file must be the same as in ours.
    pub(crate) shared: BTreeMap<u32, Shared>,
    /// Jobs of ours whose namespaces the other nodes were told to make.
    pub(crate) prepared: BTreeSet<u32>,
}

impl State {
    pub(super) fn new(config: &Config) -> Self {
        let peers = config.nodes.iter().map(|n| n.slot).filter(|slot| *slot != config.own);
        let down_since = peers.map(|slot| (slot, Instant::now())).collect();
        let membership = Membership::new(config.own, Member::first(config.own, config.members()));
        Self { down_since, membership, ..Self::default() }
    }

    /// A peer is in session. False if it was.
    pub(crate) fn peer_up(&mut self, slot: u32) -> bool {
        self.down_since.remove(&slot);
        self.left.remove(&slot);
        self.given_up.remove(&slot);
        self.doubtful.insert(slot);
        self.up.insert(slot)
    }

    /// A peer is no longer in session. False if it was not.
    pub(crate) fn peer_down(&mut self, slot: u32, said_goodbye: bool) -> bool {
        if self.removed.remove(&slot) {
            self.membership.since = Instant::now();
        }
        if !self.up.remove(&slot) {
            return false;
        }
        self.down_since.insert(slot, Instant::now());
        // One that reboots may come back to nodes that this one does not see, and decide with them.
        if said_goodbye && self.cordons.is_drained(slot) {
            self.left.insert(slot);
        }
        self.loads.remove(&slot);
        self.membership.forget(slot);
        self.shared.remove(&slot);
        self.synced.remove(&slot);
        true
    }

    /// A peer tells who has left. What this daemon has heard itself it knows better. True if that
    /// is news.
    pub(crate) fn merge_left(&mut self, slots: &[u32]) -> bool {
        let (down, lives) = (&self.down_since, &self.lives);
        let is_unheard = |slot: &&u32| down.contains_key(slot) && !lives.contains_key(slot);
        let before = self.left.len();
        self.left.extend(slots.iter().filter(is_unheard));
        self.left.len() != before
    }

    /// A peer has told what it knows.
    pub(crate) fn mark_synced(&mut self, slot: u32) {
        if self.up.contains(&slot) {
            self.synced.insert(slot);
        }
    }
}

impl Cluster {
    /// The changing part.
    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether a node is up as far as the transport knows.
    pub(crate) fn is_up(&self, slot: u32) -> bool {
        slot == self.node.own() || self.state().up.contains(&slot)
    }

    /// All nodes that are up, this one included.
    pub(crate) fn all_up(&self) -> Vec<u32> {
        let mut up: Vec<u32> = self.state().up.iter().copied().collect();
        up.push(self.node.own());
        up.sort_unstable();
        up
    }

    /// For how long a peer has not been in session; none if it is.
    pub(crate) fn down_for(&self, slot: u32) -> Option<Duration> {
        self.state().down_since.get(&slot).map(Instant::elapsed)
    }

    /// A job's record.
    pub(crate) fn job(&self, job: u32) -> Option<JobRecord> {
        self.state().jobs.get(job).cloned()
    }

    /// Notes what became of another home's job and tells the others. False if something newer is
    /// known.
    pub(crate) fn publish(self: &Arc<Self>, record: JobRecord) -> bool {
        let is_news = self.state().jobs.merge(record.clone());
        if is_news {
            self.broadcast(UpdateJobs { records: vec![record] });
        }
        is_news
    }

    /// Changes a job of this home and tells the others.
    pub(crate) fn change_job(
        self: &Arc<Self>,
        job: u32,
        change: impl FnOnce(&mut JobRecord),
    ) -> Option<JobRecord> {
        let changed = self.state().jobs.change_own(self.node.own(), job, change)?;
        self.broadcast(UpdateJobs { records: vec![changed.clone()] });
        Some(changed)
    }
}
