//! Allocates cluster-wide unique job numbers.

use super::requests::{Grant, GrantJobNumber};
use crate::node::Node;
use crate::rpc::QUERY_TIME;
use holon_api::{ApiError, Code};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How long nodes that have just come up may take to agree to a number, at timescale 1.
pub(crate) const TIME: Duration = Duration::from_secs(10);
/// How long nodes that are all up may take to hear of each other, at timescale 1.
const SETTLE_TIME: Duration = Duration::from_secs(2);
const PAUSE: Duration = Duration::from_millis(200);

/// A number for which more than half of all nodes have said that they know nothing against it;
/// without a quorum one of our own range.
pub(crate) fn next(node: &Arc<Node>, end: Instant) -> Result<u32, ApiError> {
    let settled = Instant::now() + node.time(SETTLE_TIME);
    loop {
        if !node.has_quorum() {
            if are_settling(node) && Instant::now() < settled {
                std::thread::sleep(PAUSE);
                continue;
            }
            return Ok(node.state().jobs.next_lonely_number(node.own()));
        }
        let (wanted, sets) = {
            let state = node.state();
            (state.jobs.next_number(), state.membership.ours.sets.clone())
        };
        let request = GrantJobNumber { job: wanted, sets: sets.clone() };
        let (mut grants, mut known) = (Vec::new(), Vec::new());
        for (slot, reply) in node.start_calls(&node.voters(), &request, QUERY_TIME) {
            if let Ok(Grant { granted, max }) = reply {
                grants.extend(granted.then_some(slot));
                known.push(max);
            }
            if node.is_majority(&grants) {
                break;
            }
        }
        if node.have_decided(&sets, &grants) {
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
            let jobs = &mut node.state().jobs;
            known.into_iter().for_each(|job| jobs.note_number(job));
            jobs.last_number() != wanted && !jobs.is_ahead(wanted)
        };
        if !is_behind {
            // They have not heard of each other yet.
            std::thread::sleep(PAUSE);
        }
    }
}

/// Whether a quorum may be a matter of moments: this node has just begun, or all are up with one
/// file and only have to hear of each other.
fn are_settling(node: &Node) -> bool {
    let state = node.state();
    let is_young = state.membership.since.elapsed() < node.time(SETTLE_TIME);
    let all_up = state.up.len() + 1 == node.config.nodes.len();
    (is_young || all_up) && state.membership.have_one_file()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_job_after_a_boot_waits_for_the_others() {
        let node = crate::node::tests::node();
        assert!(are_settling(&node));
        let before = Instant::now().checked_sub(SETTLE_TIME).expect("up for longer");
        node.state().membership.since = before;
        assert!(!are_settling(&node), "they are down");
        node.state().up.extend([1, 2]);
        assert!(are_settling(&node));
    }
}
