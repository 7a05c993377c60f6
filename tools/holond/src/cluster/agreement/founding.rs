//! Creates the log, in a new cluster or in one that began with release 0.1.0.
//!
//! A node that has the log is *sealed*. One of release 0.2.0 then refuses the votes that preceded
//! the log, as this release always does. The leader *opens* the log when it has imported the
//! records of a sealed majority.

use super::{append, grants, is_open, raft, status, update_voters, wait_until_open, DIRECTORY};
use crate::cluster::membership::{persist, LogReport, Stage};
use crate::cluster::state::State;
use crate::cluster::Cluster;
use crate::rpc::ACTION_TIME;
use anyhow::Context;
use holon_api::{ApiError, Code};
use holon_cluster_state::Entry;
use std::io::ErrorKind;

/// What the administrator of a cluster that awaits it has to do.
pub(crate) const FINISH: &str =
    "start all nodes with release 0.2.0 or later, and run `clusterctl upgrade finish`";

/// Drops the log of a node that has been alone, if it has peers now. Two logs cannot be merged, and
/// this one has nothing that the job table lacks.
pub(super) fn drop_lone_log(cluster: &Cluster) -> anyhow::Result<()> {
    let stage = cluster.state().membership.stage;
    if stage != Stage::Alone || cluster.node.config.nodes.len() == 1 {
        return Ok(());
    }
    let dir = cluster.node.state_dir.join(DIRECTORY);
    match std::fs::remove_dir_all(&dir) {
        Err(error) if error.kind() != ErrorKind::NotFound => {
            Err(error).with_context(|| format!("cannot remove {}", dir.display()))
        }
        _ => {
            std::fs::File::open(&cluster.node.state_dir)?.sync_all()?;
            persist::set_stage(cluster, Stage::New)
        }
    }
}

/// This node's report. It takes the state, so that it matches the job number that is sent with it.
pub(crate) fn report(cluster: &Cluster, state: &State) -> LogReport {
    LogReport {
        id: status(cluster).id,
        is_new: state.membership.stage == Stage::New,
        is_sealed: state.membership.is_sealed(),
        is_open: is_open(cluster),
    }
}

/// Handles a peer's report, which follows its job records and its last job number. Returns whether
/// it is the first of that daemon, or differs from the previous one.
pub(crate) fn heard(state: &mut State, from: u32, mut report: LogReport) -> bool {
    // Reports can overtake each other.
    let earlier = state.membership.reports.get(&from);
    report.is_sealed |= earlier.is_some_and(|it| it.is_sealed && it.id == report.id);
    state.membership.reports.insert(from, report) != Some(report)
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

/// Creates the log of a hand-written `nodes.toml` on its first node, if that is the only one or all
/// are new.
pub(crate) fn create_if_due(cluster: &Cluster) -> Result<(), ApiError> {
    let is_due = {
        let (membership, own) = (&cluster.state().membership, cluster.node.own());
        let reports = &membership.reports;
        membership.has_no_log()
            && membership.is_unanimous()
            && reports.len() + 1 == cluster.node.config.nodes.len()
            && (reports.is_empty() || membership.stage == Stage::New)
            && reports.iter().all(|(slot, report)| report.is_new && *slot > own)
    };
    if is_due {
        create(cluster)?;
        update_voters(cluster);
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
            refuse(format!("{name} runs release 0.1.0, or its holond does not respond"))
                .fix("upgrade all nodes first, and see `clusterctl status`")
        })?;
        if identity.log.is_some() {
            // Its leader adds this node.
            return Ok(());
        }
        founders.push(identity.id);
    }
    let membership = cluster.state().membership.clone();
    if !membership.is_sealed() {
        if !membership.is_unanimous() {
            return Err(refuse("the nodes do not agree on the membership yet")
                .fix("give all nodes the same nodes.toml, and see `clusterctl status`"));
        }
        if !membership.has_former_majority() {
            return Err(refuse("half or more of the former members are missing from nodes.toml")
                .fix("list them again or, if they are lost, see `holond help force-membership`"));
        }
        if founders.len() == 1 {
            persist::set_stage(cluster, Stage::Alone).map_err(|it| refuse(format!("{it:#}")))?;
        }
    }
    log::info!("creating the replicated log for {} nodes", founders.len());
    log.initialize(&founders).map_err(refuse)
}

/// On the leader, imports the decisions that preceded the log once there can be no further one.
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
