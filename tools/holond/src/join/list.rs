//! Changes the list of nodes in the log, and keeps the daemon, the tunnel and the module in step
//! with it.

use super::{refused, roaming, Members};
use crate::cluster::agreement;
use crate::cluster::table::store;
use crate::config::joined::{self, LIST_FILE};
use crate::config::NodeConfig;
use crate::rpc::{request, ACTION_TIME};
use crate::swap::loss;
use crate::wireguard;
use anyhow::{Context, Result};
use holon_api::{ApiError, Code};
use holon_cluster_state::nodes::{Change, Nodes};
use holon_cluster_state::{Entry, Outcome};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeSet, HashMap};
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The version of the list that `init` writes. A node that joins gets a later one.
pub(super) const FIRST_VERSION: u64 = 1;
const REVIEW_TIME: Duration = Duration::from_secs(2);
/// How long a command waits for the leader to change the members of the log.
const MEMBERSHIP_TIME: Duration = Duration::from_secs(60);
/// In a larger cluster, a new node does not get a vote.
const VOTERS_MAX: usize = 5;

/// Passes a list to a peer, which may have been off while the present leader joined.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct OfferNodes(pub(super) Nodes);
request!(OfferNodes => ());

/// The newest list that this node has seen.
#[derive(Default)]
pub(super) struct Known {
    nodes: Nodes,
    needs_storing: bool,
    needs_connecting: bool,
}

pub(super) fn write(dir: &Path, nodes: &Nodes) -> Result<()> {
    store::put(dir, LIST_FILE, &serde_json::to_vec(nodes)?)
        .with_context(|| format!("cannot write {}/{LIST_FILE}", dir.display()))
}

impl Members {
    /// Starts to follow changes of addresses, and the log unless the nodes are listed by hand.
    pub(crate) fn start(self: &Arc<Self>) -> Result<()> {
        if !self.node.config.joined {
            return roaming::start(self);
        }
        let mut known = self.known.lock();
        if known.nodes.version == 0 {
            known.nodes = joined::read_list(&self.node.state_dir)?;
        }
        if let Some(device) = &self.node.device {
            // `holond force-membership` changes the list while the module stays loaded.
            let peers = device.peers_absent()?.into_keys().chain(device.peers_up()?);
            for slot in peers.filter(|slot| known.nodes.get(*slot).is_none()) {
                self.disconnect(slot);
            }
        }
        let members = self.clone();
        std::thread::Builder::new().name("nodes".into()).spawn(move || members.follow())?;
        roaming::start(self)
    }

    /// This node's address in the newest list.
    pub(super) fn listed_address(&self) -> Option<SocketAddr> {
        self.known.lock().nodes.get(self.node.own()).map(|it| it.addr)
    }

    /// Calls `look`, unless a new list is being applied, whose nodes the tunnel may not have yet.
    pub(crate) fn unless_changing(&self, look: impl FnOnce()) {
        if let Some(_known) = self.known.try_lock() {
            look();
        }
    }

    fn follow(&self) {
        let news = agreement::watch(&self.cluster);
        let (mut offered, mut reported) = (HashMap::new(), None);
        loop {
            let problem = self.review().err().map(|error| error.why);
            if let Some(why) = problem.as_ref().filter(|_| problem != reported) {
                log::warn!("cannot update the list of nodes yet: {why}");
            }
            reported = problem;
            self.offer(&mut offered);
            let _ = news.recv_timeout(REVIEW_TIME);
        }
    }

    pub(super) fn in_log(&self) -> Nodes {
        agreement::read(&self.cluster, |agreed| agreed.nodes.clone())
    }

    /// Brings this node and the log into agreement.
    fn review(&self) -> Result<(), ApiError> {
        let logged = self.in_log();
        self.adopt(&logged)?;
        let ours = self.known.lock().nodes.clone();
        if ours.version == FIRST_VERSION && logged.version == 0 {
            agreement::found(&self.cluster)?;
        }
        if !self.cluster.has_quorum() {
            return Ok(());
        }
        if ours.version > logged.version {
            // Unless the log only lags here, the list is from `init` or `force-membership`.
            agreement::sync(&self.cluster)?;
            let after = self.in_log().version;
            if ours.version > after {
                self.replace(after, ours)?;
            }
        } else if self.with_local_changes(logged.clone(), &ours) != logged {
            self.change(|nodes| {
                *nodes = self.with_local_changes(nodes.clone(), &ours);
                Ok(())
            })?;
        }
        Ok(())
    }

    /// Applies what the administrator has changed here: this node's entry in its nodes.toml, and
    /// the addresses that `holond set-address` has put into `ours`.
    pub(super) fn with_local_changes(&self, mut nodes: Nodes, ours: &Nodes) -> Nodes {
        if ours.version == nodes.version {
            for it in &mut nodes.list {
                it.addr = ours.get(it.slot).map_or(it.addr, |known| known.addr);
            }
        }
        let own = self.node.config.own_node();
        for it in nodes.list.iter_mut().filter(|it| it.slot == own.slot) {
            (it.name, it.addr) = (own.name.clone(), own.outer);
            it.speed_percent = own.hosting.speed_percent;
        }
        nodes
    }

    /// Sends the list to the peers that have not confirmed it. `offered` has their versions.
    fn offer(&self, offered: &mut HashMap<u32, u64>) {
        let (synced, version) =
            (self.cluster.state().synced.clone(), self.node.config.nodes.version());
        offered.retain(|slot, theirs| synced.contains(slot) && *theirs == version);
        let due: Vec<u32> = synced.into_iter().filter(|it| !offered.contains_key(it)).collect();
        if !due.is_empty() {
            let request = OfferNodes(self.known.lock().nodes.clone());
            let replies = self.cluster.call_each(&due, &request, ACTION_TIME);
            offered.extend(replies.iter().filter(|it| it.1.is_ok()).map(|it| (it.0, version)));
        }
    }

    /// Commits an edit of the list, and applies the result here. The edit is repeated if another
    /// one came first.
    pub(super) fn change(
        &self,
        mut edit: impl FnMut(&mut Nodes) -> Result<(), ApiError>,
    ) -> Result<Nodes, ApiError> {
        loop {
            let known = self.node.config.nodes.version();
            agreement::sync(&self.cluster)?;
            let old = self.in_log();
            if old.version < known {
                return Err(refused("the cluster is still being formed").fix("try again"));
            }
            let mut new = old.clone();
            edit(&mut new)?;
            if new != old {
                self.node.config.resolve(&new).map_err(|error| {
                    refused(error).fix(
                        "each node needs its own hostname, address and key; to replace a node, \
                         first run `clusterctl node remove`",
                    )
                })?;
                new.version = old.version.saturating_add(1);
                if !self.replace(old.version, new.clone())? {
                    continue;
                }
            }
            return self.adopt(&new).map(|()| new);
        }
    }

    fn replace(&self, after: u64, nodes: Nodes) -> Result<bool, ApiError> {
        let entry = Entry::Node(Change::Replace { after, nodes });
        Ok(matches!(agreement::propose(&self.cluster, entry)?, Outcome::Done))
    }

    /// Applies a list if it is newer than ours, and repeats the steps that have failed before.
    pub(super) fn adopt(&self, nodes: &Nodes) -> Result<(), ApiError> {
        self.require_joined()?;
        let mut known = self.known.lock();
        let before: &[NodeConfig] = &self.node.config.nodes;
        let mut apply = || -> Result<()> {
            if nodes.version > self.node.config.nodes.version() {
                known.needs_connecting |= self.switch_to(nodes)?;
                known.nodes = nodes.clone();
                known.needs_storing = true;
            }
            // A full disk must not keep a removed node connected.
            let stored = known.needs_storing.then(|| write(&self.node.state_dir, &known.nodes));
            known.needs_storing = matches!(stored, Some(Err(_)));
            if known.needs_connecting {
                self.connect(before)?;
                known.needs_connecting = false;
            }
            stored.unwrap_or(Ok(()))
        };
        apply().map_err(|error| super::failed(format!("{}: {error:#}", self.node.name())))
    }

    /// Replaces the daemon's list. Returns whether the tunnel has to change.
    fn switch_to(&self, nodes: &Nodes) -> Result<bool> {
        let config = &self.node.config;
        let (old, new) = (config.nodes.to_vec(), config.resolve(nodes)?);
        // After missed versions, a slot may have passed directly to another machine.
        let kept = old.iter().filter(|a| new.iter().any(|b| a.slot == b.slot && a.key == b.key));
        let kept: BTreeSet<u32> = kept.map(|node| node.slot).collect();
        for node in old.iter().filter(|node| !kept.contains(&node.slot)) {
            log::info!("{} (slot {}) was removed from the cluster", node.name, node.slot);
            self.disconnect(node.slot);
        }
        config.adopt(nodes)?;
        for node in new.iter().filter(|node| !kept.contains(&node.slot)) {
            log::info!("{} (slot {}) was added to the cluster", node.name, node.slot);
            let mut state = self.cluster.state();
            state.down_since.insert(node.slot, Instant::now());
            state.left.remove(&node.slot);
        }
        let [old, new] = [&old, &new].map(|all| all.iter().map(|it| (it.slot, &it.key, it.outer)));
        Ok(!old.eq(new))
    }

    fn connect(&self, before: &[NodeConfig]) -> Result<()> {
        let Some(device) = &self.node.device else { return Ok(()) };
        let (config, _turn) = (&self.node.config, wireguard::turn()?);
        let endpoints = wireguard::endpoints(config).unwrap_or_default();
        device.configure(config, wireguard::set_up(config)?)?;
        // That has reset the endpoints, but a connected peer may not have its new one listed yet.
        for peer in config.nodes.iter().filter(|it| before.contains(it)) {
            let roamed = endpoints.get(&peer.slot).filter(|it| **it != peer.outer);
            if let Some(endpoint) = roamed.filter(|_| self.cluster.is_up(peer.slot)) {
                wireguard::set_endpoint(peer, *endpoint)?;
            }
        }
        Ok(())
    }

    fn disconnect(&self, slot: u32) {
        let Some(device) = &self.node.device else { return };
        // Pages that are stored there would otherwise be awaited for ever.
        if self.cluster.state().given_up.insert(slot) {
            loss::give_up(&self.jobs, slot);
        }
        if let Err(error) = device.peer_remove(slot) {
            log::error!("cannot remove slot {slot} from the module: {error:#}");
        }
    }

    /// Waits until this node has caught up with the log and, in a small cluster, has its vote.
    pub(crate) fn await_membership(&self) -> Result<(), ApiError> {
        let own = self.node.own();
        let is_settled = |set: &BTreeSet<u32>| set.contains(&own) || set.len() >= VOTERS_MAX;
        let is_member = || {
            self.in_log().get(own).is_some()
                && agreement::status(&self.cluster).voters.iter().all(is_settled)
                && self.cluster.is_synced()
        };
        self.wait_until(is_member).then_some(()).ok_or_else(|| {
            let port = self.node.config.own_node().outer.port();
            ApiError::new(Code::TimedOut, "", "it has not caught up with the others").fix(format!(
                "holond keeps trying; allow UDP port {port} between all nodes, and see `clusterctl \
                 status`"
            ))
        })
    }

    /// Returns false after [`MEMBERSHIP_TIME`].
    pub(super) fn wait_until(&self, is_done: impl Fn() -> bool) -> bool {
        let news = agreement::watch(&self.cluster);
        let end = Instant::now() + self.node.time(MEMBERSHIP_TIME);
        while !is_done() {
            if Instant::now() >= end {
                return false;
            }
            // The log does not announce changes of the connections.
            let _ = news.recv_timeout(REVIEW_TIME / 4);
        }
        true
    }
}
