//! Allocates cluster-wide unique job numbers.
//!
//! A node that starts jobs in a series draws the next number in advance, so that a start does not
//! wait for the log. It drops that number if another node has drawn one since, which leaves a gap
//! but keeps the numbers in the order of the starts.

use crate::cluster::{agreement, Cluster};
use crate::host::tasks;
use holon_api::request::Restart;
use holon_api::ApiError;
use holon_cluster_state::{is_ahead, Entry, Outcome, JOB_NUMBER_MAX};
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How long nodes that have just come up may take to agree to a number, at timescale 1.
pub(crate) const TIME: Duration = Duration::from_secs(10);
/// How long nodes that are all up may take to exchange their state, at timescale 1.
const SETTLE_TIME: Duration = Duration::from_secs(2);
const PAUSE: Duration = Duration::from_millis(200);

/// The numbers of the jobs that this node starts.
#[derive(Default)]
pub(super) struct Series {
    /// The number of the last one.
    last: Mutex<Option<u32>>,
    /// The number for the next one, locked while it is drawn. It is never stored, so a crash cannot
    /// lead to a second use.
    pub(super) spare: Mutex<Option<u32>>,
}

/// Allocates a number from the log, or one from this node's own range if there is no quorum.
pub(crate) fn next(cluster: &Cluster, restart: Restart, end: Instant) -> u32 {
    let settled = Instant::now() + cluster.node.time(SETTLE_TIME);
    while !cluster.has_quorum() && are_settling(cluster) && Instant::now() < settled {
        std::thread::sleep(PAUSE);
    }
    let mut job = None;
    if cluster.has_quorum() {
        // While most daemons are stopped, only the first job waits for an election.
        if agreement::status(cluster).leader.is_some() || !cluster.state().numbering_failed {
            job = take_spare(cluster, restart, end).or_else(|| from_log(cluster, end));
        }
        cluster.state().numbering_failed = job.is_none();
    }
    job.unwrap_or_else(|| cluster.state().jobs.next_lonely_number(cluster.node.own()))
}

/// Notes that this node has used the number `job`. If it has also used the one before, the next is
/// drawn in the background.
pub(crate) fn draw_ahead(cluster: &Arc<Cluster>, job: u32) {
    let before = cluster.agreement.series.last.lock().replace(job);
    if before.is_none_or(|it| it > JOB_NUMBER_MAX || it % JOB_NUMBER_MAX + 1 != job) {
        return;
    }
    let cluster = cluster.clone();
    tasks::spawn(move || {
        let Some(mut spare) = cluster.agreement.series.spare.try_lock_for(PAUSE) else { return };
        if spare.is_none() && cluster.is_synced() {
            // After a failure, the next start draws its number itself, and reports the cause.
            *spare = draw(&cluster).ok().flatten();
        }
    });
}

/// Takes the number that was drawn in advance, if it is still the latest.
fn take_spare(cluster: &Cluster, restart: Restart, end: Instant) -> Option<u32> {
    let job = cluster.agreement.series.spare.try_lock_until(end)?.take()?;
    // The home of a restartable job must have applied all announcements of new voters.
    if restart == Restart::Exec {
        agreement::sync(cluster).ok()?;
    }
    let is_latest = agreement::read(cluster, |agreed| agreed.last_job == job);
    // The record of a later job can arrive before the log's entry.
    let state = cluster.state();
    let is_free = is_ahead(job, state.jobs.last_number()) && state.jobs.get(job).is_none();
    (is_latest && is_free).then_some(job)
}

/// Draws a number from the log's counter. Returns `None` if a job still has it.
fn draw(cluster: &Cluster) -> Result<Option<u32>, ApiError> {
    let wanted = cluster.state().jobs.next_number();
    Ok(match agreement::propose(cluster, Entry::JobNumber(wanted))? {
        Outcome::JobNumber(job) if cluster.job(job).is_none() => Some(job),
        _ => None,
    })
}

/// Draws numbers from the log's counter until one is free.
fn from_log(cluster: &Cluster, end: Instant) -> Option<u32> {
    while Instant::now() < end && cluster.has_quorum() {
        // A node that has just started does not know yet which numbers are in use.
        if cluster.is_synced() {
            match draw(cluster) {
                Ok(Some(job)) => return Some(job),
                Ok(None) => continue,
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
