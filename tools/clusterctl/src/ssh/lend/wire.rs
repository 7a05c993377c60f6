//! The calls to the borrowing cluster, which is not trusted, and to this machine's daemon.

use crate::{client, output};
use holon_api::frame::Connection;
use holon_api::loan::{Grant, LoanId, LoanReply, LoanRequest, Step, CHUNK_LEN};
use holon_api::request::{Reply, Request};
use holon_api::tenancy::TenancyReply;
use holon_api::{ApiError, Code};
use serde::Serialize;
use std::fs::File;
use std::ops::Range;
use std::os::unix::fs::FileExt;

/// The number of chunks in flight, which hides the round-trip time.
const WINDOW: usize = 16;
const NOTE_LEN_MAX: usize = 1000;

pub(super) fn failed(why: impl std::fmt::Display) -> ApiError {
    ApiError::new(Code::Failure, "cannot lend this machine", why)
}

pub(super) fn unexpected() -> ApiError {
    failed("a reply does not match its request")
}

/// Prints a line that may contain the other cluster's text.
pub(super) fn note(line: &str) {
    let shown = line.chars().take(NOTE_LEN_MAX).map(|it| if it.is_control() { '?' } else { it });
    output::note(&shown.collect::<String>());
}

/// A connection to the borrowing cluster.
pub(super) struct Borrower(pub(super) Connection);

impl Borrower {
    pub(super) fn open(connection: Connection) -> Result<Self, ApiError> {
        client::send(&connection, &Request::Loan { key: None }, &[]).map(|()| Self(connection))
    }

    /// The reply, or its absence, explains a failure better.
    fn send(&self, request: &LoanRequest, blob: &[u8]) {
        if self.0.send_with(request, blob, &[]).is_err() {
            let _ = self.0.socket().shutdown(std::net::Shutdown::Both);
        }
    }

    fn receive(&self) -> Result<(LoanReply, Vec<u8>), ApiError> {
        match client::receive(&self.0)? {
            (Reply::Loan(reply), blob) => Ok((reply, blob)),
            _ => Err(unexpected()),
        }
    }

    pub(super) fn ask(&self, request: &LoanRequest) -> Result<LoanReply, ApiError> {
        self.send(request, &[]);
        self.receive().map(|(reply, _)| reply)
    }

    pub(super) fn step(&self, id: LoanId, step: Step) -> Result<LoanReply, ApiError> {
        self.ask(&LoanRequest::Step(id, step))
    }

    pub(super) fn download(&self, grant: &Grant, file: &File) -> Result<(), ApiError> {
        let ask = |offset, _| {
            self.send(&LoanRequest::Step(grant.id, Step::Read { offset }), &[]);
            Ok(())
        };
        pipeline(0..grant.len, ask, |offset, len| match self.receive()?.1 {
            blob if blob.len() == len => file.write_all_at(&blob, offset).map_err(failed),
            _ => Err(failed("its checkpoint does not have the announced length")),
        })
    }

    pub(super) fn upload(&self, id: LoanId, file: &File, part: Range<u64>) -> Result<(), ApiError> {
        let write = |offset, len| {
            let mut blob = vec![0; len];
            file.read_exact_at(&mut blob, offset).map_err(failed)?;
            self.send(&LoanRequest::Step(id, Step::Write { offset }), &blob);
            Ok(())
        };
        pipeline(part, write, |_, _| self.receive().map(drop))
    }
}

/// Calls both functions with the offset and the length of each chunk.
fn pipeline(
    part: Range<u64>,
    begin: impl Fn(u64, usize) -> Result<(), ApiError>,
    finish: impl Fn(u64, usize) -> Result<(), ApiError>,
) -> Result<(), ApiError> {
    let len = |offset: u64| (part.end - offset).min(CHUNK_LEN as u64) as usize;
    let mut ahead = part.clone().step_by(CHUNK_LEN);
    ahead.by_ref().take(WINDOW).try_for_each(|next| begin(next, len(next)))?;
    for offset in part.clone().step_by(CHUNK_LEN) {
        finish(offset, len(offset))?;
        ahead.next().map_or(Ok(()), |next| begin(next, len(next)))?;
    }
    Ok(())
}

/// The connection of a tenant, or of one of its jobs. Dropping it waits for their removal.
pub(super) struct Local(pub(super) Connection);

impl Local {
    pub(super) fn receive(&self) -> Result<TenancyReply, ApiError> {
        match client::receive(&self.0)?.0 {
            Reply::Tenancy(reply) => Ok(reply),
            _ => Err(unexpected()),
        }
    }

    pub(super) fn ask(&self, request: &impl Serialize) -> Result<TenancyReply, ApiError> {
        // This fails only if the daemon has closed the connection, which the next call reports.
        let _ = self.0.send(request);
        self.receive()
    }
}

impl Drop for Local {
    fn drop(&mut self) {
        let _ = (self.0.socket().shutdown(std::net::Shutdown::Write), self.0.receive::<Reply>());
    }
}
