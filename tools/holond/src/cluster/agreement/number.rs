//! Allocates cluster-wide unique job numbers.

use crate::cluster::{agreement, Cluster};
use holon_cluster_state::{Entry, Outcome};
use std::time::{Duration, Instant};

/// How long nodes that have just come up may take to agree to a number, at timescale 1.
pub(crate) const TIME: Duration = Duration::from_secs(10);
/// How long nodes that are all up may take to exchange their state, at timescale 1.
const SETTLE_TIME: Duration = Duration::from_secs(2);
const PAUSE: Duration = Duration::from_millis(200);

/// Allocates a number from the log, or one from this node's own range if there is no quorum.
pub(crate) fn next(cluster: &Cluster, end: Instant) -> u32 {
    let settled = Instant::now() + cluster.node.time(SETTLE_TIME);
    while !cluster.has_quorum() && are_settling(cluster) && Instant::now() < settled {
        std::thread::sleep(PAUSE);
    }
    let mut job = None;
    if cluster.has_quorum() {
        // While most daemons are stopped, only the first job waits for an election.
        if agreement::status(cluster).leader.is_some() || !cluster.state().numbering_failed {
            job = from_log(cluster, end);
        }
        cluster.state().numbering_failed = job.is_none();
    }
    job.unwrap_or_else(|| cluster.state().jobs.next_lonely_number(cluster.node.own()))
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
    (is_young || all_up)
        && !state.membership.awaits_finish()
        && (cluster.node.config.joined || state.membership.have_one_file())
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
