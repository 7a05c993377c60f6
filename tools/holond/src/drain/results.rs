//! The part of a drain that concerns what this node stores for jobs: results and checkpoints.

use super::homes::LOOK_TIME;
use super::run::Drain;
use crate::cluster::record::checkpoints::COPIES;
use crate::cluster::record::{JobRecord, JobState};
use crate::cluster::Cluster;
use crate::home_move::requests::HandOverResults;
use crate::job_files::carry::kept_results;
use crate::transfer::turns::MOVE_TIME;
use holon_api::ApiError;
use std::time::{Duration, Instant};

/// How long a drain waits for the replacement of its node's copies of checkpoints.
const REPLACE_TIME: Duration = Duration::from_secs(30);

/// Offers the results of each job to the other nodes, until one has taken them.
pub(super) fn hand_over(drain: &Drain<'_>) -> Result<(), ApiError> {
    for job in kept_results(drain.cluster) {
        for target in drain.candidates().iter().take_while(|_| Instant::now() <= drain.end) {
            drain.progress(format!("results of job {job} -> {}", target.name))?;
            let request = HandOverResults { job, to: target.slot };
            match drain.cluster.call(drain.slot, &request, MOVE_TIME) {
                Ok(()) => break,
                Err(error) => drain.progress(format!("they did not move: {error}"))?,
            }
        }
    }
    Ok(())
}

/// Waits for the homes of running jobs, which replace the checkpoints on a cordoned node.
pub(super) fn wait_for_replicas(drain: &Drain<'_>) -> Result<(), ApiError> {
    let cluster = drain.cluster;
    if checkpoints(cluster, COPIES).is_empty() {
        return Ok(());
    }
    let end = drain.end.min(Instant::now() + cluster.node.time(REPLACE_TIME));
    let wanted = drain.candidates().iter().filter(|it| !it.info.refuses_guests).count().min(COPIES);
    let is_pending = |it: &JobRecord| it.can_be_saved() && it.home != drain.slot;
    let news = cluster.state().jobs.watch();
    drain.progress("waiting for other nodes to take the stored checkpoints".into())?;
    while checkpoints(cluster, wanted).iter().any(is_pending) && Instant::now() < end {
        let _ = news.recv_timeout(LOOK_TIME);
        drain.observer.pause(Duration::ZERO)?;
    }
    Ok(())
}

/// The live jobs whose last checkpoint is on this node, and on fewer than `wanted` others that
/// are up.
fn checkpoints(cluster: &Cluster, wanted: usize) -> Vec<JobRecord> {
    let (state, own) = (cluster.state(), cluster.node.own());
    let needs_us = |job: &&JobRecord| {
        let holders = job.checkpoints.holders();
        let others = holders.iter().filter(|slot| **slot != own && state.up.contains(*slot));
        holders.contains(&own) && others.count() < wanted
    };
    let live = state.jobs.all().filter(|it| it.can_be_saved() || it.state() == JobState::Fenced);
    live.filter(needs_us).cloned().collect()
}

/// A reason for each job whose results or checkpoint would be lost with this node.
pub(super) fn obstacles(cluster: &Cluster) -> Vec<String> {
    let reason = |job| format!("only this node has the results of job {job} (see `job fetch`)");
    let saved = checkpoints(cluster, 1).into_iter();
    let saved = saved.map(|it| format!("only this node has the checkpoint of job {}", it.job));
    kept_results(cluster).into_iter().map(reason).chain(saved).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::record::checkpoints::Stored;
    use crate::cluster::record::tests::record;

    #[test]
    fn the_only_reachable_copy_of_a_checkpoint_is_an_obstacle() {
        let (cluster, mut job) = (crate::daemon::tests::daemon().cluster.clone(), record(7, 1));
        job.checkpoints.last = Some(Stored { holders: vec![0, 2], ..Stored::default() });
        cluster.state().jobs.merge(job);
        assert_eq!(obstacles(&cluster), ["only this node has the checkpoint of job 7"]);
        cluster.state().up.insert(2);
        assert!(obstacles(&cluster).is_empty());
    }
}
