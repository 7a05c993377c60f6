//! Serves the connection of a lender, which `clusterctl serve` relays.

use super::Api;
use crate::attach::run;
use crate::host::caller::Caller;
use crate::lending::borrower;
use holon_api::frame::Connection;
use holon_api::loan::LoanRequest;
use holon_api::request::{CheckpointRequest, Reply, Request, REQUEST_LEN_MAX};
use holon_api::{ApiError, Code};

const WHAT: &str = "cannot serve the lender";

/// The lender is recorded with the name of its `key`, which it cannot choose.
pub(super) fn serve(
    api: &Api,
    connection: &Connection,
    caller: Caller,
    key: Option<String>,
) -> Result<(), ApiError> {
    // A lender can read and change jobs, which a confined caller must not.
    run::credentials_of(&api.jobs, connection, caller, WHAT)?;
    let broken = |error: std::io::Error| ApiError::new(Code::Failure, WHAT, error);
    while let Some(frame) = connection.receive_within(REQUEST_LEN_MAX).map_err(broken)? {
        let mut request: LoanRequest = frame.value;
        if let LoanRequest::Take(offer) = &mut request {
            offer.key.clone_from(&key);
        }
        let sent = match borrower::relay(&api.lending, caller.uid, request, &frame.blob) {
            Ok((reply, blob)) => connection.send_with(&Reply::Loan(reply), &blob, &[]),
            Err(error) => connection.send(&Reply::Error(error)),
        };
        sent.map_err(broken)?;
    }
    Ok(())
}

/// Refuses a request that needs the processes or the current files of a job that is lent.
pub(super) fn require_present(api: &Api, request: &Request) -> Result<(), ApiError> {
    let job = match request {
        Request::JobExec { job, .. }
        | Request::JobMove { job, .. }
        | Request::JobFetch { job, .. }
        | Request::Checkpoint(
            CheckpointRequest::Store { job, .. } | CheckpointRequest::Export { job, .. },
        ) => *job,
        Request::Migrate { process, .. }
        | Request::Explain { process }
        | Request::Pin { process, .. } => process.job,
        _ => return Ok(()),
    };
    let lender = api.cluster.job(job).and_then(|it| it.lender().map(String::from));
    let Some(lender) = lender else { return Ok(()) };
    let (what, why) =
        (format!("cannot reach job {job}"), format!("it runs at the lender {lender}"));
    Err(ApiError::new(Code::Refused, what, why)
        .fix(format!("`clusterctl restore {job}` continues it here from its last checkpoint")))
}
