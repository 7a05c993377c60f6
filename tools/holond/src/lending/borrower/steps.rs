//! Serves a lender's requests on the job's home.

use super::incoming::Incoming;
use super::state::{over, Loan};
use super::{close, depart};
use crate::cluster::record::checkpoints::Stored;
use crate::cluster::record::JobRecord;
use crate::job::lent::printable;
use crate::job_files::blocked::refusal;
use crate::job_files::Progress;
use crate::lending::Lending;
use anyhow::{Context, Result};
use holon_api::loan::{LoanId, LoanReply, Step, CHUNK_LEN};
use holon_api::ApiError;
use holon_checkpoint_file::Reader;
use std::os::unix::fs::FileExt;

const NO_FILE: &str = "no file has been begun";

/// A reply with its blob.
pub(crate) type Answer = Result<(LoanReply, Vec<u8>), ApiError>;

pub(super) fn serve(it: &Lending, id: LoanId, step: Step, blob: &[u8]) -> Answer {
    let loan = it.loans.open.lock().get(&id.job).filter(|loan| loan.id == id).cloned();
    let loan = loan.ok_or_else(over)?;
    let answer = act(it, &loan, step, blob);
    loan.renew(&it.cluster);
    answer
}

fn act(it: &Lending, loan: &Loan, step: Step, blob: &[u8]) -> Answer {
    let record = loan.record(&it.cluster)?;
    match step {
        Step::Read { offset } => {
            return Ok((LoanReply::Done, read(loan, offset).map_err(refusal)?))
        }
        Step::Renew { processes, delivered } => {
            let recall = loan.terms.lock().recall.is_some();
            let mut absence = loan.absence.lock();
            absence.report(&record, it.node.name(), processes);
            let signals = absence.signals_after(delivered);
            return Ok((LoanReply::Renewed { signals, recall }, Vec::new()));
        }
        Step::Write { offset } => write(it, loan, offset, blob)?,
        Step::Commit => with_received(it, loan, |record, reader, stored, progress| {
            let files = depart::adopt(it, (record, reader), stored, progress)?;
            loan.absence.lock().note_commit();
            *loan.outgoing.lock() = None;
            files.show_log(&it.files, reader, record)
        })?,
        Step::Finish { status } => with_received(it, loan, |record, reader, _, progress| {
            close::finish(it, loan, (record, reader), status.into(), progress)
        })?,
        Step::Return { why } => {
            loan.absence.lock().note_return();
            close::take_back(it, loan, "its lender has returned it", Some(printable(why)));
        }
    }
    Ok((LoanReply::Done, Vec::new()))
}

fn read(loan: &Loan, offset: u64) -> Result<Vec<u8>> {
    let outgoing = loan.outgoing.lock();
    let file = outgoing.as_ref().context("a later checkpoint has replaced it")?;
    let len = file.metadata()?.len().saturating_sub(offset).min(CHUNK_LEN as u64);
    let mut bytes = vec![0; len as usize];
    file.read_exact_at(&mut bytes, offset)?;
    Ok(bytes)
}

fn write(it: &Lending, loan: &Loan, offset: u64, bytes: &[u8]) -> Result<(), ApiError> {
    let mut incoming = loan.incoming.lock();
    if offset == 0 {
        *incoming = None;
        // A commit holds the same lock, so the new file sorts after that of the last checkpoint.
        let record = loan.record(&it.cluster)?;
        *incoming = Some(Incoming::begin(&it.cluster, &record).map_err(refusal)?);
    }
    incoming.as_mut().context(NO_FILE).and_then(|file| file.append(offset, bytes)).map_err(refusal)
}

/// Verifies what the lender has sent, and passes it to `take`. No restore can begin here meanwhile.
fn with_received(
    it: &Lending,
    loan: &Loan,
    take: impl FnOnce(&JobRecord, &Reader, Stored, Progress<'_>) -> Result<()>,
) -> Result<(), ApiError> {
    let mut incoming = loan.incoming.lock();
    let incoming = incoming.as_mut().context(NO_FILE).map_err(refusal)?;
    let reader = incoming.open().map_err(refusal)?;
    loan.links.check_return(&it.files, &reader, &loan.record(&it.cluster)?).map_err(refusal)?;
    let stored = Stored { file: incoming.file, ..Stored::default() };
    it.checkpoints.replicas.entry(loan.id.job).work(|_, progress| {
        take(&loan.record(&it.cluster)?, &reader, stored, progress).map_err(refusal)
    })
}
