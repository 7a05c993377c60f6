//! The state of the cluster as this node knows it, and the queries that most callers need.

use super::membership::Membership;
use super::nodes::cordons::Cordons;
use super::nodes::guests::Refusal;
use super::nodes::load::NodeInfo;
use super::nodes::machines::Machines;
use super::nodes::vitals::Vitals;
use super::record::life::Event;
use super::record::JobRecord;
use super::requests::UpdateJobs;
use super::table::JobTable;
use super::Cluster;
use crate::config::{Config, Shared};
use crate::host::cgroup::Instance;
use parking_lot::MutexGuard;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The replicated state, and what is known about each peer. One mutex protects all of it, because
/// most decisions read several fields and a disconnect changes most of them at once. Never call
/// another node or wait for the disk while holding it.
#[derive(Default)]
pub(crate) struct State {
    /// This node's slot.
    pub(super) own: u32,
    /// The peers that the module is connected to.
    pub(crate) up: BTreeSet<u32>,
    /// The records of all known jobs.
    pub(crate) jobs: JobTable,
    /// A job of this home that started after this time and has no record has ended.
    pub(crate) jobs_whole_since: Option<String>,
    /// Whether the last wait for a job number from the log was in vain.
    pub(super) numbering_failed: bool,
    /// The homes whose queues are starting jobs, and until when that is assumed. A free CPU is then
    /// for the next job, which is cheaper to place than a running one is to move.
    pub(crate) filling_queues: BTreeMap<u32, Instant>,
    /// The cordon state of each node.
    pub(crate) cordons: Cordons,
    /// Why this node takes no guests, if it does not.
    pub(crate) refusal: Option<Refusal>,
    /// The latest load of each node whose daemon has responded, which may be old. It describes
    /// what the node offers to this one's jobs, so this node's own entry never refuses guests.
    pub(crate) loads: BTreeMap<u32, NodeInfo>,
    /// Whether this daemon and the homes of services make progress.
    pub(crate) vitals: Vitals,
    /// The version that each node has last reported, even if it is down now.
    pub(crate) versions: BTreeMap<u32, String>,
    /// The CPU, kernel and speed of each node.
    pub(crate) machines: Machines,
    /// How many load reports this daemon has made.
    pub(super) reports: u64,
    /// The peers that may have missed an update from this node.
    pub(crate) behind: BTreeSet<u32>,
    /// The peers that have completed a state exchange since they connected.
    pub(crate) synced: BTreeSet<u32>,
    /// The configured peers that are not connected, and since when.
    pub(crate) down_since: BTreeMap<u32, Instant>,
    /// The disconnected peers that have been declared dead, or on which a vote is in progress.
    pub(crate) given_up: BTreeSet<u32>,
    /// The disconnected peers whose loss is logged, although they shared no memory with this node.
    pub(crate) missed: BTreeSet<u32>,
    /// Since when each service that should run has not been running, by job.
    pub(crate) idle_since: BTreeMap<u32, Instant>,
    /// The disconnected peers that were drained and announced their departure.
    pub(crate) left: BTreeSet<u32>,
    /// The peers that may still have this node in their `left`.
    pub(super) unaware: BTreeSet<u32>,
    /// The homes that are to be asked whether their jobs still exist.
    pub(crate) doubtful: BTreeSet<u32>,
    /// The jobs for which a takeover or a reconciliation is in progress.
    pub(crate) deciding: BTreeSet<u32>,
    /// How often and when this node has last tried each takeover that is due.
    pub(crate) attempts: BTreeMap<u32, (u32, Instant)>,
    /// Inits that survived a daemon restart and wait for their job's record. An entry is removed
    /// atomically with the merge of that record.
    pub(crate) unclaimed: BTreeSet<Instance>,
    /// The last known [`crate::node::Node::life`] of each peer's daemon.
    pub(crate) lives: BTreeMap<u32, u64>,
    /// Determines which sets of nodes are a quorum.
    pub(crate) membership: Membership,
    /// Nodes that are no longer in nodes.toml, but to which the module is still connected.
    pub(crate) removed: BTreeSet<u32>,
    /// Each peer's values of the settings that must be the same on all nodes.
    pub(crate) shared: BTreeMap<u32, Shared>,
}

impl State {
    pub(super) fn new(config: &Config) -> Self {
        let peers = config.nodes.iter().map(|n| n.slot).filter(|slot| *slot != config.own);
        let down_since = peers.map(|slot| (slot, Instant::now())).collect();
        Self { own: config.own, down_since, membership: Membership::new(config), ..Self::default() }
    }

    /// Records that a peer has connected. Returns false if it was connected already.
    pub(crate) fn peer_up(&mut self, slot: u32) -> bool {
        self.down_since.remove(&slot);
        self.left.remove(&slot);
        self.given_up.remove(&slot);
        self.missed.remove(&slot);
        self.doubtful.insert(slot);
        self.up.insert(slot)
    }

    /// Records that a peer has disconnected. Returns false if it was not connected.
    pub(crate) fn peer_down(&mut self, slot: u32, said_goodbye: bool) -> bool {
        if self.removed.remove(&slot) {
            self.membership.since = Instant::now();
        }
        if !self.up.remove(&slot) {
            return false;
        }
        self.down_since.insert(slot, Instant::now());
        // A node that only reboots may rejoin nodes that we cannot reach, and vote with them.
        if said_goodbye && self.cordons.is_drained(slot) {
            self.left.insert(slot);
        }
        self.loads.remove(&slot);
        self.vitals.forget(slot);
        self.membership.forget(slot);
        self.shared.remove(&slot);
        self.synced.remove(&slot);
        true
    }

    /// Records a node's load, unless the node is down or a later report has overtaken this one.
    /// A stalled or crashing daemon counts as silent, so that it gets no work and decides nothing.
    pub(crate) fn note_load(&mut self, slot: u32, mut info: NodeInfo) {
        let is_later = |known: &NodeInfo| known.life == info.life && known.number > info.number;
        let is_own = slot == self.own;
        if (is_own || self.up.contains(&slot)) && !self.loads.get(&slot).is_some_and(is_later) {
            info.refuses_guests &= !is_own;
            self.versions.insert(slot, info.version.clone());
            let machine = info.machine.take();
            if !is_own {
                self.machines.note(slot, machine);
            }
            match info.stall.is_some() || self.vitals.keeps_crashing(slot) {
                true => self.loads.remove(&slot),
                false => self.loads.insert(slot, info),
            };
        }
    }

    /// Records a completed state exchange with a peer.
    pub(crate) fn mark_synced(&mut self, slot: u32) {
        if self.up.contains(&slot) {
            self.synced.insert(slot);
        }
    }
}

impl Cluster {
    /// Locks the state.
    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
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

    /// For how long a peer has been disconnected; `None` if it is connected.
    pub(crate) fn down_for(&self, slot: u32) -> Option<Duration> {
        self.state().down_since.get(&slot).map(Instant::elapsed)
    }

    /// A job's record.
    pub(crate) fn job(&self, job: u32) -> Option<JobRecord> {
        self.state().jobs.get(job).cloned()
    }

    /// Merges a new record of another home's job and replicates it. Returns false if a newer one is
    /// known.
    pub(crate) fn publish(self: &Arc<Self>, record: JobRecord) -> bool {
        let is_news = self.state().jobs.merge(record.clone());
        if is_news {
            self.broadcast(UpdateJobs { records: vec![record] });
        }
        is_news
    }

    /// Applies an event to a record that this node may change although it is not the home, and
    /// publishes it. Returns false if the event is refused, or a newer record is known.
    pub(crate) fn publish_event(self: &Arc<Self>, mut record: JobRecord, event: Event) -> bool {
        record.note(event) && {
            record.revise(crate::host::time::now_rfc3339);
            self.publish(record)
        }
    }

    /// Applies an event that has no effects to a run of this home, and replicates the record.
    /// Returns `None` if the event is refused.
    pub(crate) fn apply(self: &Arc<Self>, run: (u32, u32), event: Event) -> Option<JobRecord> {
        let (record, effects) = self.state().jobs.apply(self.node.own(), run, event)?;
        debug_assert!(effects.is_empty(), "nobody performs {effects:?}");
        self.broadcast(UpdateJobs { records: vec![record.clone()] });
        Some(record)
    }

    /// Changes a job of this home and replicates the record.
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
