//! Renews the loans, reports their processes, and delivers the signals that their users send.

use super::wire::{unexpected, Borrower};
use crate::client;
use holon_api::loan::{LoanId, LoanReply, Step};
use holon_api::request::{Reply, Request};
use holon_api::rows::ProcessRow;
use holon_api::{ApiError, Code};
use parking_lot::Mutex;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// A busy daemon must not delay the renewals for longer.
const LIST_TIME: Duration = Duration::from_secs(5);
const PROCESSES_MAX: usize = 256;

/// What the threads know about a loan.
#[derive(Clone, Default)]
pub(super) struct State {
    /// The job's number on this machine, once it runs.
    pub(super) job: Option<u32>,
    /// The number of signals that it has been sent.
    pub(super) delivered: usize,
    pub(super) is_recalled: bool,
    /// Why the cluster has ended the loan.
    pub(super) revoked: Option<ApiError>,
}

pub(super) struct Lease {
    pub(super) id: LoanId,
    pub(super) state: Mutex<State>,
}

/// Returns `false` if the connection may be broken.
pub(super) fn renew_all(socket: &Path, borrower: &Borrower, all: &[Arc<Lease>]) -> bool {
    let mut is_usable = true;
    let rows = match client::ask_at(socket, &Request::Ps, Some(LIST_TIME)) {
        Ok(Reply::Processes(list)) => list.items,
        _ => Vec::new(),
    };
    for lease in all {
        match renew(socket, borrower, lease, &rows) {
            Err(error) if error.code == Code::NotFound => lease.state.lock().revoked = Some(error),
            // An error for one loan must not end the others. Its lease expires if the error lasts.
            other => is_usable &= other.is_ok(),
        }
    }
    is_usable
}

fn renew(
    socket: &Path,
    borrower: &Borrower,
    lease: &Lease,
    rows: &[ProcessRow],
) -> Result<(), ApiError> {
    let State { job, delivered, .. } = lease.state.lock().clone();
    let own = rows.iter().filter(|it| Some(it.job) == job);
    let step = Step::Renew { processes: own.take(PROCESSES_MAX).cloned().collect(), delivered };
    let LoanReply::Renewed { signals, recall } = borrower.step(lease.id, step)? else {
        return Err(unexpected());
    };
    // The lock keeps the job's thread from seeing the effect of a signal before its count.
    let mut state = lease.state.lock();
    state.is_recalled |= recall;
    let Some(job) = state.job else { return Ok(()) };
    for signal in signals {
        if client::ask_at(socket, &Request::JobKill { job, signal }, None).is_err() {
            break;
        }
        state.delivered += 1;
    }
    Ok(())
}
