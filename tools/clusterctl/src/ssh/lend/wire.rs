//! The calls to the borrowing cluster, which is not trusted, and to this machine's daemon.

use crate::{client, output};
use holon_api::frame::Connection;
use holon_api::loan::{Grant, LoanId, LoanReply, LoanRequest, Step, CHUNK_LEN};
use holon_api::request::{Reply, Request};
use holon_api::tenancy::TenancyReply;
use holon_api::{ApiError, Code};
use holon_checkpoint_file::Pipeline;
use serde::Serialize;
use std::fs::File;
use std::io;
use std::ops::Range;

/// The window hides the round-trip time.
const PIPELINE: Pipeline = Pipeline::plain(CHUNK_LEN, 16);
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
        let ask = |offset| self.send(&LoanRequest::Step(grant.id, Step::Read { offset }), &[]);
        let take = |_, chunk: &mut Vec<u8>| self.receive_blob().map(|blob| *chunk = blob);
        PIPELINE.fetch(file, grant.len, ask, take).map_err(explain)
    }

    pub(super) fn upload(&self, id: LoanId, file: &File, part: Range<u64>) -> Result<(), ApiError> {
        let put = |offset, chunk: &[u8]| {
            self.send(&LoanRequest::Step(id, Step::Write { offset }), chunk);
            Ok(())
        };
        PIPELINE.send(file, part, put, || self.receive_blob().map(drop)).map_err(explain)
    }

    fn receive_blob(&self) -> io::Result<Vec<u8>> {
        self.receive().map(|(_, blob)| blob).map_err(io::Error::other)
    }
}

/// Keeps the code of the cluster's refusal, which may mean that the loan is over.
fn explain(error: io::Error) -> ApiError {
    error.downcast().unwrap_or_else(failed)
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
