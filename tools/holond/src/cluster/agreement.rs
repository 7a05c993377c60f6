//! The daemon's interface to the replicated log, whose state machine is [`holon_cluster_state`].
//!
//! A cluster that was upgraded from release 0.1.0 has no log until [`found`] creates it.
//! `docs/internals/log.md` explains the protocol.

#[cfg(test)]
pub(crate) mod fake;
pub(super) mod founding;
pub(crate) mod grants;
pub(crate) mod number;
mod replica;
#[cfg(test)]
mod tests;
pub(crate) mod upgrade;

use super::membership::{persist, Stage};
use super::Cluster;
use crossbeam_channel::Receiver;
pub(crate) use founding::{found, FINISH};
use holon_api::{ApiError, Code};
use holon_cluster_state::{Agreed, Entry, Outcome};
use holon_raft::{Log, Status};
use parking_lot::Mutex;
pub(crate) use replica::{open, DIRECTORY};
pub(super) use replica::{register, update_voters};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

/// The timeout of an entry, which may have to wait for a leader's failure and for an election.
const COMMIT_TIME: Duration = Duration::from_secs(10);
const UNAVAILABLE: &str = "cannot use the cluster's log";

/// This node's copy of the log.
#[derive(Default)]
pub(super) struct Agreement {
    log: OnceLock<Log>,
    replica: Arc<replica::Replica>,
    /// Held while the log is created.
    creating: Mutex<()>,
    series: number::Series,
    #[cfg(test)]
    fake_entries: Mutex<u64>,
}

/// Prepares for a service or a volume, which exists only in the log. A node that is alone keeps its
/// log from then on, so it can no longer be added to another cluster.
pub(crate) fn require(cluster: &Cluster) -> Result<(), ApiError> {
    check_created(cluster)?;
    let is_alone = cluster.state().membership.stage == Stage::Alone;
    if is_alone {
        persist::set_stage(cluster, Stage::Sealed).map_err(|it| unavailable(format!("{it:#}")))?;
    }
    Ok(())
}

fn check_created(cluster: &Cluster) -> Result<(), ApiError> {
    let membership = &cluster.state().membership;
    let fix = match () {
        () if membership.awaits_finish() => FINISH,
        () if membership.has_no_log() => "start all nodes that nodes.toml lists",
        () => return Ok(()),
    };
    Err(ApiError::new(Code::Refused, UNAVAILABLE, "this cluster has no replicated log yet")
        .fix(fix))
}

/// Commits an entry, and waits until this node has applied it. After an error, the entry may still
/// take effect.
pub(crate) fn propose(cluster: &Cluster, entry: Entry) -> Result<Outcome, ApiError> {
    #[cfg(test)]
    if raft(cluster).is_err() {
        return fake::propose(cluster, &entry);
    }
    await_open(cluster)?;
    append(cluster, &entry)
}

/// Waits until this node has applied every entry that was committed before the call.
pub(crate) fn sync(cluster: &Cluster) -> Result<(), ApiError> {
    #[cfg(test)]
    if raft(cluster).is_err() {
        return fake::sync(cluster);
    }
    await_open(cluster)?;
    raft(cluster)?.sync(COMMIT_TIME).map_err(unavailable)?;
    update_voters(cluster);
    Ok(())
}

/// Reads this node's copy of the state, which may be out of date. `look` must take no lock.
pub(crate) fn read<T>(cluster: &Cluster, look: impl FnOnce(&Agreed) -> T) -> T {
    look(&cluster.agreement.replica.agreed.lock())
}

/// Returns a channel that is notified when the state, the log's status or a peer has changed.
/// Notifications are coalesced.
pub(crate) fn watch(cluster: &Cluster) -> Receiver<()> {
    cluster.agreement.replica.watch()
}

/// The log's leader and members, as this node knows them.
pub(crate) fn status(cluster: &Cluster) -> Status {
    cluster.agreement.log.get().map(Log::status).unwrap_or_default()
}

/// Whether the log has taken over all decisions.
pub(crate) fn is_open(cluster: &Cluster) -> bool {
    read(cluster, |agreed| agreed.is_open)
}

/// Reports that a peer or its daemon has come or gone. The log has no heartbeats of its own.
pub(super) fn peer_changed(cluster: &Cluster, slot: u32) {
    if let Some(log) = cluster.agreement.log.get() {
        log.peer_changed(slot);
    }
    cluster.agreement.replica.notify();
}

pub(super) fn raft(cluster: &Cluster) -> Result<&Log, ApiError> {
    cluster.agreement.log.get().ok_or_else(|| unavailable("holond is still starting"))
}

/// Like [`propose`], but also while the log is not open.
fn append(cluster: &Cluster, entry: &Entry) -> Result<Outcome, ApiError> {
    let entry = serde_json::to_string(entry).map_err(unavailable)?;
    let outcome = raft(cluster)?.propose(&entry, COMMIT_TIME).map_err(unavailable)?;
    serde_json::from_str(&outcome).map_err(unavailable)
}

fn await_open(cluster: &Cluster) -> Result<(), ApiError> {
    if is_open(cluster) {
        return Ok(());
    }
    check_created(cluster)?;
    match wait_until_open(cluster, COMMIT_TIME) {
        true => Ok(()),
        false => Err(unavailable("this node has not received the log from a quorum yet")),
    }
}

fn wait_until_open(cluster: &Cluster, limit: Duration) -> bool {
    let (changes, end) = (watch(cluster), Instant::now() + cluster.node.time(limit));
    while !is_open(cluster) && changes.recv_deadline(end).is_ok() {}
    is_open(cluster)
}

pub(super) fn unavailable(why: impl std::fmt::Display) -> ApiError {
    ApiError::new(Code::Failure, UNAVAILABLE, why).fix("see `clusterctl status`")
}
