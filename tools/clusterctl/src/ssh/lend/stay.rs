//! The stay of one job on this machine, from its download to its result or its return.

use super::leases::Lease;
use super::wire::{failed, note, unexpected, Borrower, Local};
use crate::{client, table};
use holon_api::loan::{Grant, Step};
use holon_api::request::Request;
use holon_api::tenancy::{JobStep, TenancyReply, TenancyRequest, Tenant};
use holon_api::ApiError;
use std::fs::File;
use std::os::fd::AsRawFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::time::{Duration, Instant};

/// A job is given up after this many failed checkpoints in a row.
const FAILURES_MAX: u32 = 3;
const INTERVAL_MS_MIN: u64 = 1000;

/// How a stay has ended without an error.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    /// The cluster has the results.
    Finished(u8),
    /// The job has stopped, and the cluster has its last state.
    Stopped,
}

pub(super) struct Stay<'a> {
    pub(super) lease: &'a Lease,
    pub(super) borrower: Borrower,
    pub(super) local: Local,
    pub(super) spool: File,
}

/// A file without a name, which counts towards the tenant's disk space.
fn scratch_file(tenant: &Tenant) -> Result<File, ApiError> {
    let mut options = File::options();
    options.read(true).write(true).mode(0o600).custom_flags(libc::O_TMPFILE);
    options.open(&tenant.directory).map_err(failed)
}

impl<'a> Stay<'a> {
    pub(super) fn begin(
        (socket, tenant): (&Path, &Tenant),
        borrower: Borrower,
        grant: &Grant,
        lease: &'a Lease,
    ) -> Result<Self, ApiError> {
        let (number, size) = (grant.id.job, table::size(grant.len));
        if grant.len > tenant.disk_bytes {
            return Err(failed(format!("its checkpoint of {size} exceeds the lent disk space")));
        }
        note(&format!("job {number}: receiving {size}: {}", grant.command));
        let (checkpoint, spool) = (scratch_file(tenant)?, scratch_file(tenant)?);
        borrower.download(grant, &checkpoint)?;
        let (uid, sandbox, resources) = (tenant.uid, grant.sandbox.clone(), grant.resources);
        let packages = grant.packages.clone();
        let request = Request::Tenancy(TenancyRequest::Host { uid, sandbox, packages, resources });
        let local = Local(client::connect_to(socket)?);
        client::send(&local.0, &request, &[checkpoint.as_raw_fd(), spool.as_raw_fd()])?;
        let TenancyReply::Running { job } = local.receive()? else { return Err(unexpected()) };
        lease.state.lock().job = Some(job);
        note(&format!("job {number}: running here as job {job}"));
        Ok(Self { lease, borrower, local, spool })
    }

    /// The job no longer exists on this machine when this returns.
    pub(super) fn run(self, every_ms: u64) -> Result<Outcome, ApiError> {
        let interval = Duration::from_millis(every_ms.max(INTERVAL_MS_MIN));
        let (mut last, mut failures, mut saved_signals) = (Instant::now(), 0, 0);
        loop {
            let reply = self.local.ask(&JobStep::Wait)?;
            let state = self.lease.state.lock().clone();
            state.revoked.map_or(Ok(()), Err)?;
            let stop = match reply {
                TenancyReply::Ended { status } => {
                    return self.finish(status, state.delivered > saved_signals)
                }
                TenancyReply::Closed => true,
                _ => state.is_recalled,
            };
            if stop {
                // A signal that is delivered from now on might not be in the checkpoint.
                // The job must therefore leave, even if a cordon ends before it can be saved.
                let mut state = self.lease.state.lock();
                (state.job, state.is_recalled) = (None, true);
            } else if last.elapsed() < interval {
                continue;
            }
            match self.local.ask(&JobStep::Save { stop })? {
                TenancyReply::NotSaved { why } if failures + 1 == FAILURES_MAX => {
                    return Err(failed(format!("it cannot be saved: {why}")));
                }
                TenancyReply::NotSaved { .. } => failures += 1,
                saved if stop => return self.send(&saved, Step::Commit).map(|()| Outcome::Stopped),
                saved => {
                    self.send(&saved, Step::Commit)?;
                    (failures, saved_signals) = (0, state.delivered);
                }
            }
            last = Instant::now();
        }
    }

    /// This machine may have caused a failure, for example because it lacks a program. The job then
    /// repeats its last interval elsewhere, unless that would undo a signal from its user.
    fn finish(&self, status: u8, was_signalled: bool) -> Result<Outcome, ApiError> {
        if status != 0 && !was_signalled {
            return Err(failed(format!("it has failed at the lender with status {status}")));
        }
        self.send(&self.local.ask(&JobStep::SaveResults)?, Step::Finish { status })?;
        Ok(Outcome::Finished(status))
    }

    fn send(&self, saved: &TenancyReply, last: Step) -> Result<(), ApiError> {
        let TenancyReply::Saved { start, end } = *saved else { return Err(unexpected()) };
        self.borrower.upload(self.lease.id, &self.spool, start..end)?;
        self.spool.set_len(0).map_err(failed)?;
        self.borrower.step(self.lease.id, last).map(drop)
    }
}
