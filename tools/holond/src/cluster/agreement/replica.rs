//! Connects [`holon_raft`] to the state machine, to the other daemons, and to the quorum queries.

use super::{founding, raft, read, unavailable};
use crate::cluster::membership::{persist, Voters};
use crate::cluster::nodes::vitals::{self, Stall};
use crate::cluster::Cluster;
use crate::rpc::request;
use anyhow::{ensure, Context};
use crossbeam_channel::{bounded, Receiver, Sender};
use holon_cluster_state::Agreed;
use holon_raft::{Log, Machine, Network, Options};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

/// The log's directory, below the daemon's.
pub(crate) const DIRECTORY: &str = "log";

/// Carries a message of [`holon_raft`] as its blob.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct LogMessage;
request!(LogMessage => String, urgent);

pub(crate) fn register(cluster: &Arc<Cluster>) {
    let handlers = &cluster.handlers;
    handlers.add(cluster, |it, LogMessage, envelope| match is_hung(it) {
        true => Err(unavailable(Stall::Disk)),
        false => Ok(raft(it)?.handle(&envelope.blob)),
    });
}

/// A node whose disk hangs keeps out of the log. As its leader, it would answer checks but commit
/// nothing.
fn is_hung(cluster: &Cluster) -> bool {
    vitals::stall(cluster) == Some(Stall::Disk)
}

/// The result of the entries that this node has applied.
#[derive(Default)]
pub(super) struct Replica {
    /// May be taken under the cluster's state lock.
    pub(super) agreed: Mutex<Agreed>,
    watchers: Mutex<Vec<Sender<()>>>,
}

impl Replica {
    pub(super) fn watch(&self) -> Receiver<()> {
        let (sender, changes) = bounded(1);
        self.watchers.lock().push(sender);
        changes
    }

    pub(super) fn notify(&self) {
        self.watchers.lock().retain(|it| !it.try_send(()).is_err_and(|e| e.is_disconnected()));
    }
}

impl Machine for Replica {
    fn apply(&self, _: u64, entry: &str) -> Result<String, String> {
        let entry = serde_json::from_str(entry).map_err(|error| error.to_string())?;
        let outcome = self.agreed.lock().apply(&entry);
        serde_json::to_string(&outcome).map_err(|error| error.to_string())
    }

    fn snapshot(&self) -> String {
        serde_json::to_string(&*self.agreed.lock()).expect("all keys are strings or numbers")
    }

    fn restore(&self, snapshot: Option<&str>) -> Result<(), String> {
        let agreed = snapshot.map(serde_json::from_str::<Agreed>).transpose();
        *self.agreed.lock() = agreed.map_err(|error| error.to_string())?.unwrap_or_default();
        Ok(())
    }

    fn changed(&self) {
        self.notify();
    }
}

pub(super) struct Peers(pub(super) Weak<Cluster>);

impl Network for Peers {
    fn is_up(&self, slot: u32) -> bool {
        self.0.upgrade().is_some_and(|cluster| cluster.is_up(slot))
    }

    fn call(&self, slot: u32, message: &[u8], timeout: Duration) -> Option<String> {
        let cluster = self.0.upgrade().filter(|it| !is_hung(it))?;
        cluster.call_with_blob(slot, &LogMessage, message, timeout).ok()
    }
}

/// Loads the log at startup. This must precede all other writes of the cluster's state, which would
/// make a new node look like an upgraded one.
pub(crate) fn open(cluster: &Arc<Cluster>) -> anyhow::Result<()> {
    persist::load(cluster)?;
    founding::drop_lone_log(cluster)?;
    let (node, dir) = (&cluster.node, cluster.node.state_dir.join(DIRECTORY));
    let second = node.time(Duration::from_secs(1));
    let options = Options { dir: dir.clone(), slot: node.own(), second };
    let peers = Arc::new(Peers(Arc::downgrade(cluster)));
    let log = Log::open(options, cluster.agreement.replica.clone(), peers)
        .with_context(|| format!("cannot open {}", dir.display()))?;
    ensure!(cluster.agreement.log.set(log).is_ok(), "the log is open already");
    update_voters(cluster);
    // The jobs of a node that is alone must not be fenced in the meantime. The upkeep repeats this,
    // and reports its failure.
    let _ = founding::create_if_due(cluster);
    if cluster.state().membership.awaits_finish() {
        log::warn!("this node has no replicated log: {}", founding::FINISH);
    }
    Ok(())
}

/// Copies the log's voters to the membership.
pub(crate) fn update_voters(cluster: &Cluster) {
    let Ok(log) = raft(cluster) else { return };
    // Held throughout, so that older voters never replace newer ones.
    let membership = &mut cluster.state().membership;
    // An announcement is withdrawn only after the change, so this order cannot miss a set.
    let next = read(cluster, |agreed| agreed.next_voters.clone());
    let status = log.status();
    // A member that was removed or replaced needs time to notice, and to fence its jobs.
    if !membership.log.members.is_subset(&status.ids) {
        membership.since = Instant::now();
    }
    let listed = cluster.node.config.nodes.iter().map(|node| node.slot).collect();
    membership.log =
        Voters { own: status.id, members: status.ids, sets: status.voters, next, listed };
}
