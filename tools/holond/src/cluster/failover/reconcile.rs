//! Reconciles job records with their homes, by asking each home whether its jobs still exist.

use super::lease::FENCE_TIME;
use super::takeover::give_up;
use crate::cluster::record::life::Event;
use crate::cluster::record::JobRecord;
use crate::cluster::requests::{ForgetJob, GetJob, JobLookup};
use crate::cluster::table::merge;
use crate::cluster::Cluster;
use crate::host::tasks;
use crate::rpc::{ACTION_TIME, QUERY_TIME};
use holon_api::rows::EventRow;
use std::sync::Arc;

/// Queries the homes in `doubtful`: those that have reconnected, and periodically all of them.
pub(crate) fn homes(cluster: &Arc<Cluster>) {
    let doubtful = cluster.state().doubtful.clone();
    for home in doubtful.into_iter().filter(|home| has_say(cluster, *home)) {
        // It is added again if it does not reply, or when it reconnects.
        cluster.state().doubtful.remove(&home);
        let alive = cluster.state().jobs.alive_at(home);
        if alive.is_empty() {
            continue;
        }
        let cluster = cluster.clone();
        tasks::spawn(move || {
            if !alive.iter().all(|record| about(&cluster, record)) && cluster.is_up(home) {
                cluster.state().doubtful.insert(home);
            }
        });
    }
}

/// Whether a home's replies about its jobs can be trusted: it has exchanged state with us, and no
/// earlier machine in its slot may still be running them.
fn has_say(cluster: &Cluster, home: u32) -> bool {
    let state = cluster.state();
    let members = &state.membership;
    let is_settled = members.since.elapsed() >= cluster.node.time(FENCE_TIME);
    is_settled && state.synced.contains(&home) && !members.changes_hands(home)
}

/// Asks a job's home whether it still exists, after another job with its number has ended.
pub(crate) fn doubt(cluster: &Arc<Cluster>, record: JobRecord) {
    let job = record.job;
    if !has_say(cluster, record.home) || !cluster.state().deciding.insert(job) {
        return;
    }
    let cluster = cluster.clone();
    tasks::spawn(move || {
        about(&cluster, &record);
        cluster.state().deciding.remove(&job);
    });
}

/// Whether a home's record is of the job that was asked for, or of one that is running. The record
/// of a different, ended job means that the home no longer knows this one.
fn is_answer(record: &JobRecord, known: &JobRecord) -> bool {
    known.started == record.started || !known.state().is_over()
}

/// Asks a job's home for its record, and ends the job if there is none. Returns false if the home
/// does not reply.
fn about(cluster: &Arc<Cluster>, record: &JobRecord) -> bool {
    let (job, restarts) = (record.job, record.restarts());
    match cluster.call(record.home, &GetJob { job }, QUERY_TIME) {
        Ok(JobLookup { record: Some(known), .. }) if is_answer(record, &known) => {
            merge::take(cluster, vec![known]);
            true
        }
        Ok(JobLookup { record: other, whole_since }) => {
            let forget = ForgetJob { job, restarts };
            if let Err(error) = cluster.call(record.home, &forget, ACTION_TIME) {
                log::warn!("cannot confirm that job {job} has ended: {error}");
                return false;
            }
            // The job has ended if its number was reused, or if its home has dropped the record.
            if other.is_some_and(|other| other.started > record.started)
                || whole_since.is_some_and(|since| since.as_str() <= record.at_home_since())
            {
                cluster.publish_event(record.clone(), Event::Forgotten);
                cluster.node.note(EventRow {
                    kind: holon_api::EventKind::JobEnded.into(),
                    job: Some(job),
                    from: Some(cluster.node.config.name(record.home)),
                    reason: Some("its home no longer has a record of it".into()),
                    ..EventRow::default()
                });
                return true;
            }
            if record.runs_again() {
                cluster.publish_event(record.clone(), Event::Vanished);
            } else {
                give_up(cluster, record.clone(), "its home failed");
            }
            true
        }

        Err(error) => {
            log::info!("cannot query the home of job {job}: {error}");
            false
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::record::tests::record;
    use crate::cluster::record::JobState;

    #[test]
    fn a_home_that_knows_another_job_of_the_number_does_not_know_the_first() {
        let asked = record(7, 1);
        let ended = record(7, 1).in_state(JobState::Ended);
        assert!(is_answer(&asked, &ended));
        let later = JobRecord { started: "2026-01-01T00:00:00.000Z".into(), ..record(7, 1) };
        assert!(is_answer(&asked, &later), "it runs, and replaces what was known");
        assert!(!is_answer(&asked, &JobRecord { started: later.started, ..ended }));
    }
}
