//! The part of a drain that moves the results which this node keeps for ended jobs.

use super::run::Drain;
use crate::cluster::Cluster;
use crate::relocate::carry::kept_results;
use crate::relocate::requests::{HandOverResults, MOVE_TIME};
use holon_api::ApiError;
use std::time::Instant;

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

/// A reason for each job whose results would be lost with this node.
pub(super) fn obstacles(cluster: &Cluster) -> Vec<String> {
    let reason = |job| format!("only this node has the results of job {job} (see `job fetch`)");
    kept_results(cluster).into_iter().map(reason).collect()
}
