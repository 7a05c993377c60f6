//! Ends loans. A lent job affects its cluster only through the lender's requests, so refusing those
//! is enough to fence it.

use super::state::{Loan, LEASE_TIME};
use crate::checkpoint::replicas::copies;
use crate::checkpoint::replicas::state::Timer;
use crate::cluster::record::life::Event;
use crate::cluster::record::JobRecord;
use crate::host::tasks;
use crate::job::lent;
use crate::job::lifecycle::status::status_code;
use crate::job::lifecycle::{end, failure};
use crate::job_files::carry::restore::Files;
use crate::job_files::Progress;
use crate::lending::Lending;
use anyhow::{Context, Result};
use holon_api::rows::EventRow;
use holon_api::EventKind;
use holon_checkpoint_file::Reader;
use std::sync::Arc;
use std::time::Duration;

/// How long a lender has to return a job whose home is cordoned.
const RECALL_TIME: Duration = Duration::from_secs(120);

/// Ends the loans whose time is up, and forgets those that are over. Called every second.
pub(crate) fn tick(it: &Arc<Lending>) {
    let is_ours = |record: JobRecord| record.home == it.node.own() && !record.state().is_over();
    it.loans.failures.lock().retain(|job, _| it.cluster.job(*job).is_some_and(is_ours));
    it.loans.open.lock().retain(|_, loan| {
        if loan.record(&it.cluster).is_err() {
            return false;
        }
        let Some(reason) = expiry(it, loan) else { return true };
        let (it, loan) = (it.clone(), loan.clone());
        !tasks::spawn(move || take_back(&it, &loan, reason, None))
    });
}

/// Starts the deadlines that now apply, and names the one that has passed.
fn expiry(it: &Lending, loan: &Arc<Loan>) -> Option<&'static str> {
    let is_idle = Arc::strong_count(loan) == 1;
    let is_cordoned = it.cluster.state().cordons.has(it.node.own());
    let is_recalled = is_cordoned && lent::can_be_recalled(&it.cluster);
    let is_killed = loan.absence.lock().stop_signal() == Some(libc::SIGKILL);
    let (mut terms, after) = (loan.terms.lock(), |time| Timer::after(it.node.time(time)));
    terms.recall = terms.recall.filter(|_| is_recalled);
    if is_killed && terms.kill.get_or_insert_with(|| after(LEASE_TIME)).is_due() {
        Some("its lender has not killed it in time")
    } else if is_recalled && terms.recall.get_or_insert_with(|| after(RECALL_TIME)).is_due() {
        Some("its lender has not returned it in time")
    } else {
        (is_idle && terms.lease.is_due()).then_some("its lender has stopped responding")
    }
}

/// Has a takeover restore the job, unless its user has told it to end. `detail` is the lender's.
pub(super) fn take_back(it: &Lending, loan: &Loan, reason: &str, detail: Option<String>) {
    let job = loan.id.job;
    it.checkpoints.replicas.entry(job).work(|_, progress| {
        let Ok(record) = loan.record(&it.cluster) else { return };
        let explained = match loan.absence.lock().unsaved().last() {
            Some(signal) => format!("{reason}; its checkpoint may precede signal {signal}"),
            None => reason.into(),
        };
        it.node.note(EventRow {
            kind: EventKind::JobReturned.into(),
            job: Some(job),
            from: record.lender().map(String::from),
            lender_key: record.lender_key(),
            reason: Some(explained),
            object: detail,
            ..EventRow::default()
        });
        let signal = loan.absence.lock().stop_signal();
        let Some(signal) = signal else { return failure::fence(&it.jobs, job, reason) };
        let last = record.checkpoints.last.as_ref().context("it has no checkpoint");
        let finished = last.and_then(|last| {
            let reader = copies::obtain(&it.cluster, job, last, progress)?;
            finish(it, loan, (&record, &reader), status_code(signal), progress)
        });
        if let Err(error) = finished {
            log::warn!("cannot keep the files of job {job}: {error:#}");
            if loan.record(&it.cluster).is_ok() {
                end::killed(&it.jobs, job);
            }
        }
    });
}

/// Ends a job with the directories and the log in `reader`.
pub(super) fn finish(
    it: &Lending,
    loan: &Loan,
    (record, reader): (&JobRecord, &Reader),
    status: i32,
    progress: Progress<'_>,
) -> Result<()> {
    let (job, files) = (record.job, Files::of_loan(&it.files, reader, record)?);
    files.place(&it.files, reader, job, progress)?;
    files.show_log(&it.files, reader, record)?;
    it.cluster
        .apply((job, loan.run), Event::ExitedAtLender { status })
        .context("the loan is over")?;
    end::finish_if_empty(&it.jobs, job);
    Ok(())
}
