//! The threads that act on the log's changes, and keep its members and grants up to date.

use super::agreement::{self, founding, grants, is_open, propose, raft, read, status};
use super::agreement::{unavailable, update_voters, watch};
use super::failover::{lease, takeover};
use super::membership::{persist, Stage};
use super::table::store;
use super::{peers, Cluster};
use crossbeam_channel::select;
use holon_api::ApiError;
use holon_cluster_state::{Entry, Grant, Position};
use holon_raft::Slots;
use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

const PERIOD: Duration = Duration::from_secs(1);

/// Starts the threads. The jobs that have survived a restart must have been adopted.
pub(crate) fn start(cluster: &Arc<Cluster>) -> std::io::Result<()> {
    spawn(cluster, "log-follow", follow)?;
    spawn(cluster, "log-upkeep", maintain)?;
    spawn(cluster, "review", takeover::watch)
}

pub(super) fn spawn(
    cluster: &Arc<Cluster>,
    name: &str,
    work: fn(&Arc<Cluster>),
) -> std::io::Result<()> {
    let cluster = cluster.clone();
    std::thread::Builder::new().name(name.into()).spawn(move || work(&cluster)).map(drop)
}

/// Passes the log's changes on. It never waits for another node, because fencing depends on it.
pub(super) fn follow(cluster: &Arc<Cluster>) {
    let (changes, own) = (watch(cluster), cluster.node.own());
    let (mut known, mut adopted, mut had_slot) = (None, BTreeMap::new(), true);
    let mut announced = cluster.state().membership.log.own;
    for () in [()].into_iter().chain(changes) {
        update_voters(cluster);
        let (voters, stage) = {
            let membership = &cluster.state().membership;
            (membership.log.clone(), membership.stage)
        };
        if known.as_ref() != Some(&voters) {
            cluster.listener().membership_reported();
            if !voters.sets.is_empty() && matches!(stage, Stage::Upgraded | Stage::New) {
                match persist::set_stage(cluster, Stage::Sealed) {
                    Ok(()) => log::info!("this node has received the replicated log"),
                    Err(error) => log::warn!("{error:#}"),
                }
            }
            let has_slot =
                stage == Stage::Upgraded || !cluster.state().membership.changes_hands(own);
            if !std::mem::replace(&mut had_slot, has_slot) && has_slot {
                // The jobs of the slot's previous machine have no record here, but have not ended.
                let since = store::whole_from_now(&cluster.node.state_dir);
                cluster.state().jobs_whole_since = Some(since);
            }
            if std::mem::replace(&mut announced, voters.own) != voters.own || !is_open(cluster) {
                peers::meet_all(cluster);
            }
            known = Some(voters);
        }
        adopt_grants(cluster, &mut adopted);
    }
}

fn adopt_grants(cluster: &Arc<Cluster>, adopted: &mut BTreeMap<u32, Position>) {
    let new: Vec<(u32, Grant)> = read(cluster, |agreed| {
        adopted.retain(|job, at| agreed.runs.get(*job).is_some_and(|grant| grant.at == *at));
        let new = agreed.runs.all().filter(|(job, _)| !adopted.contains_key(job));
        new.map(|(job, grant)| (job, grant.clone())).collect()
    });
    for (job, grant) in new {
        grants::adopt(cluster, &grant);
        adopted.insert(job, grant.at);
    }
}

/// Proposes the entries that nobody waits for.
pub(super) fn maintain(cluster: &Arc<Cluster>) {
    let (log, jobs) = (watch(cluster), cluster.state().jobs.watch_if(grants::may_need_entry));
    let (mut has_changed, mut reported) = (true, None);
    loop {
        let problem = step(cluster, &mut has_changed).err().map(|error| error.why);
        if let Some(why) = &problem {
            if problem != reported {
                log::info!("cannot bring the replicated log up to date yet: {why}");
            }
            // A refused entry is itself a change of the log.
            std::thread::sleep(PERIOD);
        }
        reported = problem;
        has_changed |= select! {
            recv(log) -> _ => true,
            recv(jobs) -> _ => true,
            default(PERIOD) => false,
        };
    }
}

fn step(cluster: &Arc<Cluster>, has_changed: &mut bool) -> Result<(), ApiError> {
    update_voters(cluster);
    founding::create_if_due(cluster)?;
    let is_leader = status(cluster).leader == Some(cluster.node.own());
    if !is_open(cluster) {
        return if is_leader { founding::import(cluster) } else { Ok(()) };
    }
    let is_due = *has_changed && cluster.is_synced();
    if is_due {
        *has_changed = !grants::record_changes(cluster, is_leader);
    }
    reconcile(cluster, is_leader)?;
    match is_due {
        true if *has_changed => Err(unavailable("a job's record was not accepted")),
        true if is_leader => grants::forget_old(cluster),
        _ => Ok(()),
    }
}

/// The slots that should be members of the log, unless that is in dispute.
fn wanted(cluster: &Cluster) -> Option<Slots> {
    let config = &cluster.node.config;
    if config.joined {
        // This node's list lags behind the log's, except after a forced membership.
        let nodes = read(cluster, |agreed| agreed.nodes.clone());
        if nodes.version >= config.nodes.version().max(1) {
            return Some(nodes.members());
        }
    } else if !is_file_shared(cluster) {
        return None;
    }
    Some(config.nodes.iter().filter(|node| !node.leaving).map(|node| node.slot).collect())
}

/// Whether most voting slots have reported their nodes.toml, and none lists other nodes. A machine
/// that has no vote yet counts too, or its admission could never be completed.
fn is_file_shared(cluster: &Cluster) -> bool {
    let (sets, state) = (status(cluster).voters, cluster.state());
    let is_heard = |slot: &&u32| **slot == cluster.node.own() || state.synced.contains(slot);
    state.membership.have_one_file()
        && sets.iter().all(|set| set.iter().filter(is_heard).count() * 2 > set.len())
}

/// On the leader, moves the log's members towards the list of nodes.
fn reconcile(cluster: &Arc<Cluster>, is_leader: bool) -> Result<(), ApiError> {
    let Some(members) = wanted(cluster) else { return Ok(()) };
    let prepared = Cell::new(None);
    let prepare = |sets: &[Slots]| {
        let result = sets.last().map(|next| announce(cluster, next));
        let is_ready = matches!(result, Some(Ok(())));
        prepared.set(result);
        is_ready
    };
    raft(cluster)?.reconcile(&members, &prepare).map_err(unavailable)?;
    if let Some(result) = prepared.take() {
        return result;
    }
    if is_leader && read(cluster, |agreed| !agreed.next_voters.is_empty()) {
        // A deposed leader must not withdraw the announcement of its successor.
        agreement::sync(cluster)?;
        let now = status(cluster);
        if now.leader == Some(cluster.node.own()) && now.voters.len() == 1 {
            propose(cluster, Entry::NextVoters(Slots::new()))?;
        }
    }
    Ok(())
}

/// Makes the lease of every restartable job depend on the `next` voters, before these can decide.
fn announce(cluster: &Arc<Cluster>, next: &Slots) -> Result<(), ApiError> {
    if read(cluster, |agreed| agreed.next_voters != *next) {
        log::info!("changing the voters to the slots {next:?}");
        propose(cluster, Entry::NextVoters(next.clone()))?;
    }
    lease::homes_know(cluster, next).map_err(|slot| {
        unavailable(format!("{} has not confirmed the new voters", cluster.node.config.name(slot)))
    })
}
