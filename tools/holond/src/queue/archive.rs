//! Copies the records of ended jobs to the history, and removes them from the spool.

use super::spool::{Stored, Submission};
use super::tickets::{Phase, Ticket, Tickets};
use super::Queue;
use crate::cluster::record::life::Event;
use crate::cluster::record::queued::Queued;
use crate::cluster::record::JobRecord;
use crate::host::time::now_rfc3339;
use crate::host::users::Account;
use crate::job::lifecycle::start;
use crossbeam_channel::select;
use holon_api::queue::Stage;
use holon_api::request::RunSpec;
use holon_api::rows::EventRow;
use holon_api::{Code, EventKind, EXIT_NODE_LOST};
use std::io;
use std::sync::Arc;
use std::time::Duration;

/// Lets the ends of several jobs share a sync. The table forgets none within this time.
const REST_TIME: Duration = Duration::from_millis(100);
const RETRY_TIME: Duration = Duration::from_secs(10);

pub(super) fn run(queue: &Arc<Queue>) {
    let news = queue.cluster.state().jobs.watch_if(JobRecord::has_ended);
    loop {
        match round(queue) {
            Ok(()) => select! { recv(news) -> _ => {}, recv(queue.archiver.1) -> _ => {} },
            Err(error) => {
                log::warn!("cannot write the history of the jobs: {error}");
                std::thread::sleep(RETRY_TIME);
            }
        }
        std::thread::sleep(REST_TIME);
    }
}

pub(super) fn round(queue: &Queue) -> io::Result<()> {
    let (own, history) = (queue.node.own(), &queue.jobs.history);
    // These come first, so that each of them that has a record is in the table below.
    let started = launched(queue);
    let is_kept = |it: &&JobRecord| {
        (it.home == own && it.has_log || it.queued.as_ref().is_some_and(|it| it.on == own))
            && it.has_ended()
            && !it.account.is_tenant
    };
    let key = |it: &JobRecord| {
        let version = (it.restarts(), it.revision());
        (it.account.uid, it.job, it.started.clone(), version, it.status().is_some())
    };
    let mut new = Vec::from_iter(queue.cluster.state().jobs.all().filter(is_kept).map(key));
    new.retain(|(uid, job, started, version, has_status)| {
        history.entry(*uid, *job, |it| it.covers(started, *version, *has_status)) != Some(true)
    });
    let new = new.into_iter().filter_map(|it| queue.cluster.job(it.1).filter(|it| is_kept(&it)));
    history.add(&Vec::from_iter(new))?;
    for ticket in started {
        let record = queue.cluster.job(ticket.job);
        let record = record.filter(|it| it.was_submitted(own, &ticket.submitted));
        let stage = match (record, stage(queue, &ticket)) {
            (Some(record), _) if !record.has_ended() => continue,
            (_, Some(stage)) => stage,
            // It has ended during this round.
            (Some(_), None) => continue,
            (None, None) => report_lost(queue, &ticket)?,
        };
        queue.spool.unlink(&[ticket.job])?;
        queue.tickets().end(ticket.job, stage != Stage::Failed, queue.now_ms());
        queue.planner.ring();
    }
    Ok(())
}

fn launched(queue: &Queue) -> Vec<Ticket> {
    let tickets = queue.tickets();
    let launched = tickets.started.values().filter(|it| it.phase != Phase::Launching);
    launched.map(|it| it.ticket.clone()).collect()
}

/// How a job has ended, if the history has it.
fn stage(queue: &Queue, ticket: &Ticket) -> Option<Stage> {
    let identity = (queue.node.own(), ticket.submitted.clone());
    let history = &queue.jobs.history;
    history.entry(ticket.uid, ticket.job, |it| (it.queued == Some(identity)).then_some(it.stage))?
}

/// Ends a job that is marked as started, and of which there is no other trace.
fn report_lost(queue: &Queue, ticket: &Ticket) -> io::Result<Stage> {
    const WHY: &str = "its home failed during its start, or has lost its record";
    let record = unstarted(queue, &reread(queue, ticket), EXIT_NODE_LOST, WHY.into());
    queue.jobs.history.add(&[record])?;
    let (kind, job, reason) = (EventKind::JobLost.into(), Some(ticket.job), Some(WHY.into()));
    queue.node.note(EventRow { kind, job, reason, ..EventRow::default() });
    Ok(Stage::Failed)
}

/// The file of a job, or else what its ticket knows.
pub(super) fn reread(queue: &Queue, ticket: &Ticket) -> Submission {
    queue.spool.read(ticket.job).unwrap_or_else(|_| {
        let spec = RunSpec { name: ticket.name.clone(), ..RunSpec::default() };
        let (job, submitted) = (ticket.job, ticket.submitted.clone());
        Submission { job, submitted, account: Account::named(ticket.uid), was_member: false, spec }
    })
}

/// The last record of a job that has never had one in the table.
pub(super) fn unstarted(queue: &Queue, it: &Submission, status: i32, why: String) -> JobRecord {
    let (on, submitted) = (queue.node.own(), it.submitted.clone());
    let mut record = JobRecord {
        queued: Some(Box::new(Queued { on, submitted, not_started: Some(why) })),
        has_log: false,
        ..start::record(&queue.jobs, it.job, &it.spec, &it.account)
    };
    record.note(if status == EXIT_NODE_LOST {
        Event::GivenUp
    } else {
        Event::StartFailed { status }
    });
    record.revise(now_rfc3339);
    record.drop_unneeded();
    record
}

/// Reads the spool of an earlier daemon.
pub(super) fn recover(queue: &Queue) -> Tickets {
    queue.jobs.history.each(|_, job, _| queue.cluster.state().jobs.note_number_of_history(job));
    let (mut all, mut tickets) = (Vec::new(), Tickets::default());
    for Stored { job, is_started, content } in queue.spool.load() {
        match content {
            Ok((it, len)) => {
                all.push((Ticket::new(&it, len, &queue.node.config), it.account.name, is_started));
            }
            Err(error) => {
                report_damaged(queue, job, is_started, &error);
                tickets.unreadable.push(job);
            }
        }
    }
    all.sort_by(|a, b| (&a.0.submitted, a.0.job).cmp(&(&b.0.submitted, b.0.job)));
    for (ticket, user, is_started) in all {
        let job = ticket.job;
        // It was cancelled. A started one may run again after a restore.
        if !is_started && stage(queue, &ticket).is_some() {
            let _ = queue.spool.unlink(&[job]);
            queue.cluster.state().jobs.release(job);
            continue;
        }
        // A disk that was restored from a backup has jobs that have run since.
        let record = queue.cluster.job(job);
        let has_run =
            record.is_some_and(|it| it.was_submitted(queue.node.own(), &ticket.submitted));
        tickets.push(ticket, &user);
        if is_started || has_run {
            tickets.begin(job, queue.node.own(), Phase::Found, queue.now_ms());
            queue.cluster.state().jobs.release(job);
        }
    }
    tickets
}

/// Leaves the file where it is, because a later daemon may be able to read it.
fn report_damaged(queue: &Queue, job: u32, is_started: bool, error: &io::Error) {
    let path = queue.spool.path(job, is_started);
    let reason = format!("cannot read {}: {error}", path.display());
    log::error!("job {job} is left out of the queue: {reason}");
    let reason = Some(format!("status {}: {reason}", Code::RunFailed.status()));
    let kind = EventKind::JobLost.into();
    queue.node.note(EventRow { kind, job: Some(job), reason, ..EventRow::default() });
}
