//! Creates the log, in a new cluster or in one that has used the protocol of release 0.1.0.
//!
//! A node that has the log is *sealed*: it refuses the old votes for good. The leader *opens* the
//! log when it has imported the records of a sealed majority.

use super::{append, grants, is_open, raft, status, update_voters, wait_until_open};
use crate::cluster::state::State;
use crate::cluster::table::store;
use crate::cluster::Cluster;
use crate::rpc::ACTION_TIME;
use anyhow::Context;
use holon_api::{ApiError, Code};
use holon_cluster_state::Entry;
use holon_raft::NodeId;
use serde::{Deserialize, Serialize};
use std::io::ErrorKind;
use std::sync::atomic::Ordering;

/// The file that contains [`NEW`] or [`SEALED`]. An upgraded node has none until it is sealed.
const STAGE: &str = "log-stage";
const NEW: &[u8] = b"new\n";
const SEALED: &[u8] = b"sealed\n";

/// What a node tells its peers about its log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LogReport {
    /// Identifies its disk.
    pub(crate) id: NodeId,
    /// Whether no earlier release has run on it.
    is_new: bool,
    is_sealed: bool,
    is_open: bool,
}

pub(super) fn load_stage(cluster: &Cluster) -> anyhow::Result<()> {
    let dir = &cluster.node.state_dir;
    let failed = |verb: &str| format!("cannot {verb} {}/{STAGE}", dir.display());
    let (is_new, is_sealed) = match std::fs::read(dir.join(STAGE)) {
        Ok(stage) => (stage == NEW, stage != NEW),
        Err(error) if error.kind() != ErrorKind::NotFound => {
            return Err(error).context(failed("read"));
        }
        Err(_) if store::has_records(dir) || store::read_members(dir).is_some() => (false, false),
        Err(_) => store::put(dir, STAGE, NEW).map(|()| (true, false)).context(failed("write"))?,
    };
    cluster.agreement.is_new.store(is_new, Ordering::Relaxed);
    if is_sealed || cluster.node.config.joined {
        seal(cluster);
    }
    Ok(())
}

pub(super) fn is_new(cluster: &Cluster) -> bool {
    cluster.agreement.is_new.load(Ordering::Relaxed)
}

/// Whether all nodes have this release, but will not create the log by themselves.
pub(crate) fn awaits_finish(cluster: &Cluster) -> bool {
    let membership = &cluster.state().membership;
    membership.log.is_none()
        && membership.reports.len() + 1 == cluster.node.config.nodes.len()
        && !(is_new(cluster) && membership.reports.values().all(|report| report.is_new))
}

fn seal(cluster: &Cluster) {
    cluster.state().membership.log.get_or_insert_default();
    update_voters(cluster);
}

/// Keeps this node sealed even if its log is discarded later.
pub(crate) fn store_seal(cluster: &Cluster) {
    let dir = &cluster.node.state_dir;
    if !std::fs::read(dir.join(STAGE)).is_ok_and(|stage| stage == SEALED) {
        match store::put(dir, STAGE, SEALED) {
            Ok(()) => log::info!("this node has switched to the replicated log"),
            Err(error) => log::warn!("cannot write {}/{STAGE}: {error}", dir.display()),
        }
    }
}

/// This node's report. It takes the state, so that no vote comes between it and the job number
/// that is sent with it.
pub(crate) fn report(cluster: &Cluster, state: &State) -> LogReport {
    LogReport {
        id: status(cluster).id,
        is_new: is_new(cluster),
        is_sealed: state.membership.log.is_some(),
        is_open: is_open(cluster),
    }
}

/// Handles a peer's report, which follows its job records and its last job number. Returns whether
/// it is the first of that daemon, or differs from the previous one.
pub(crate) fn heard(cluster: &Cluster, from: u32, report: Option<LogReport>) -> bool {
    let Some(mut report) = report else { return false };
    // A node that has lost its disk must not return to the old protocol.
    if report.is_open && is_new(cluster) {
        seal(cluster);
    }
    let mut state = cluster.state();
    // Reports can overtake each other.
    let earlier = state.membership.reports.get(&from);
    report.is_sealed |= earlier.is_some_and(|it| it.is_sealed && it.id == report.id);
    state.up.contains(&from) && state.membership.reports.insert(from, report) != Some(report)
}

fn refuse(why: impl std::fmt::Display) -> ApiError {
    ApiError::new(Code::Refused, "cannot switch to the replicated log", why)
}

/// Creates the log unless it exists, and waits until it is open.
pub(crate) fn found(cluster: &Cluster) -> Result<(), ApiError> {
    if status(cluster).voters.is_empty() {
        create(cluster)?;
    }
    if !wait_until_open(cluster, ACTION_TIME) {
        return Err(refuse("a majority of the nodes has not received it yet")
            .with_code(Code::TimedOut)
            .fix("see `clusterctl status`; the switch continues when they are up"));
    }
    update_voters(cluster);
    Ok(())
}

/// Creates the log of a new cluster with a hand-written `nodes.toml`, on its first node.
pub(crate) fn create_if_new(cluster: &Cluster) -> Result<(), ApiError> {
    let is_due = {
        let (membership, own) = (&cluster.state().membership, cluster.node.own());
        is_new(cluster)
            && membership.is_unanimous()
            && !membership.reports.is_empty()
            && membership.reports.len() + 1 == cluster.node.config.nodes.len()
            && membership.reports.iter().all(|(slot, report)| report.is_new && *slot > own)
    };
    if is_due {
        create(cluster)?;
    }
    Ok(())
}

fn create(cluster: &Cluster) -> Result<(), ApiError> {
    let _turn = cluster.agreement.creating.lock();
    let (log, mut founders) = (raft(cluster)?, Vec::new());
    for node in cluster.node.config.nodes.iter() {
        let name = &node.name;
        if !cluster.is_up(node.slot) {
            let fix = "start it, or remove it from the cluster";
            return Err(refuse(format!("{name} is down")).fix(fix));
        }
        let identity = log.identify(node.slot).ok_or_else(|| {
            refuse(format!("{name} runs an older release, or its holond does not respond"))
                .fix("upgrade all nodes first, and see `clusterctl status`")
        })?;
        if identity.log.is_some() {
            // Its leader adds this node.
            return Ok(());
        }
        founders.push(identity.id);
    }
    if !cluster.uses_log() && !cluster.state().membership.is_unanimous() {
        return Err(refuse("the nodes do not agree on the membership yet")
            .fix("give all nodes the same nodes.toml, and see `clusterctl status`"));
    }
    log::info!("creating the replicated log for {} nodes", founders.len());
    log.initialize(&founders).map_err(refuse)
}

/// On the leader, imports the decisions of the old protocol once there can be no further one.
pub(crate) fn import(cluster: &Cluster) -> Result<(), ApiError> {
    let (records, last_job) = {
        let state = cluster.state();
        let sealed = state.membership.reports.iter().filter(|(_, report)| report.is_sealed);
        let sealed: Vec<u32> = sealed.map(|(slot, _)| *slot).chain([cluster.node.own()]).collect();
        if !state.membership.is_majority(&sealed) {
            return Ok(());
        }
        let records = state.jobs.all().filter(|it| grants::is_needed(it));
        (records.cloned().collect::<Vec<_>>(), state.jobs.last_number())
    };
    for record in &records {
        append(cluster, &grants::entry(grants::position(record), record)?)?;
    }
    append(cluster, &Entry::Open { last_job })?;
    log::info!("the replicated log is open, with {} restartable jobs", records.len());
    Ok(())
}
