//! Allocates cluster-wide unique job numbers.

use crate::cluster::requests::{Grant, GrantJobNumber};
use crate::cluster::{agreement, Cluster};
use crate::rpc::QUERY_TIME;
use holon_api::{ApiError, Code};
use holon_cluster_state::{Entry, Outcome};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How long nodes that have just come up may take to agree to a number, at timescale 1.
pub(crate) const TIME: Duration = Duration::from_secs(10);
/// How long nodes that are all up may take to exchange their state, at timescale 1.
const SETTLE_TIME: Duration = Duration::from_secs(2);
const PAUSE: Duration = Duration::from_millis(200);

/// Allocates a number that a majority has granted, or one from this node's own range if there is no
/// quorum.
pub(crate) fn next(cluster: &Arc<Cluster>, end: Instant) -> Result<u32, ApiError> {
    let settled = Instant::now() + cluster.node.time(SETTLE_TIME);
    loop {
        if !cluster.has_quorum() {
            if are_settling(cluster) && Instant::now() < settled {
                std::thread::sleep(PAUSE);
                continue;
            }
            return Ok(cluster.state().jobs.next_lonely_number(cluster.node.own()));
        }
        if cluster.uses_log() {
            // While most daemons are stopped, only the first job waits for an election.
            let has_leader = agreement::status(cluster).leader.is_some();
            let is_futile = !has_leader && cluster.state().numbering_failed;
            let job = if is_futile { None } else { from_log(cluster, end) };
            cluster.state().numbering_failed = job.is_none();
            let own = cluster.node.own();
            return Ok(job.unwrap_or_else(|| cluster.state().jobs.next_lonely_number(own)));
        }
        let (wanted, sets) = {
            let state = cluster.state();
            (state.jobs.next_number(), state.membership.ours.sets.clone())
        };
        let request = GrantJobNumber { job: wanted, sets: sets.clone() };
        let (mut grants, mut known) = (Vec::new(), Vec::new());
        for (slot, reply) in cluster.start_calls(&cluster.voters(), &request, QUERY_TIME) {
            if let Ok(Grant { granted, max }) = reply {
                grants.extend(granted.then_some(slot));
                known.push(max);
            }
            if cluster.is_majority(&grants) {
                break;
            }
        }
        if cluster.have_decided(&sets, &grants) {
            return Ok(wanted);
        }
        if Instant::now() > end {
            return Err(ApiError::new(
                Code::RunFailed,
                "cannot start the job",
                "a majority of the nodes did not grant a job number in time",
            )
            .fix("see `clusterctl node list`"));
        }
        let is_behind = {
            let jobs = &mut cluster.state().jobs;
            known.into_iter().for_each(|job| jobs.note_number(job));
            jobs.last_number() != wanted && !jobs.is_ahead(wanted)
        };
        if !is_behind {
            // The nodes have not exchanged their state yet.
            std::thread::sleep(PAUSE);
        }
    }
}

/// Draws numbers from the log's counter until one is free.
fn from_log(cluster: &Cluster, end: Instant) -> Option<u32> {
    while Instant::now() < end && cluster.has_quorum() {
        // A node that has just started does not know yet which numbers are in use.
        if cluster.is_synced() {
            let wanted = cluster.state().jobs.next_number();
            match agreement::propose(cluster, Entry::JobNumber(wanted)) {
                Ok(Outcome::JobNumber(job)) if cluster.job(job).is_none() => return Some(job),
                Ok(_) => continue,
                Err(error) => log::info!("cannot get a job number: {}", error.why),
            }
            // A full disk must not delay every login.
            if agreement::status(cluster).problem.is_some() {
                break;
            }
        }
        std::thread::sleep(PAUSE);
    }
    None
}

/// Whether a quorum is likely to form soon: all reports list the same nodes, and either all nodes
/// are up or the membership has just been loaded or changed.
fn are_settling(cluster: &Cluster) -> bool {
    let state = cluster.state();
    let is_young = state.membership.since.elapsed() < cluster.node.time(SETTLE_TIME);
    let all_up = state.up.len() + 1 == cluster.node.config.nodes.len();
    (is_young || all_up) && (cluster.node.config.joined || state.membership.have_one_file())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_job_after_a_boot_waits_for_the_others() {
        let cluster = crate::daemon::tests::daemon().cluster.clone();
        assert!(are_settling(&cluster));
        let before = Instant::now().checked_sub(SETTLE_TIME).expect("up for longer");
        cluster.state().membership.since = before;
        assert!(!are_settling(&cluster), "they are down");
        cluster.state().up.extend([1, 2]);
        assert!(are_settling(&cluster));
    }
}
