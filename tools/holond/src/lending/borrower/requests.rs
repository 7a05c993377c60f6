//! Passes a lender's requests from the node to which it has connected to the home of the job.

use super::state::over;
use super::steps::Answer;
use super::{depart, steps};
use crate::cluster::failover::takeover::RESUME_TIME;
use crate::cluster::record::JobRecord;
use crate::lending::Lending;
use crate::rpc::{request, ACTION_TIME};
use holon_api::loan::{Grant, LoanId, LoanReply, LoanRequest, Offer, Step};
use holon_api::ApiError;
use serde::{Deserialize, Serialize};
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;

/// Asks a job's home to lend it.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct LendJob(u32, Offer);
request!(LendJob => Option<Grant>);

#[derive(Clone, Debug, Serialize, Deserialize)]
struct StepLoan {
    id: LoanId,
    step: Step,
    ticket: u64,
}
request!(StepLoan => LoanReply);

/// Carries the data for the [`StepLoan`] with this ticket, because a reply cannot have a blob.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct DeliverLoanData(u64);
request!(DeliverLoanData => ());

/// Serves a lender that has logged in as the user `uid`.
pub(crate) fn relay(it: &Lending, uid: u32, request: LoanRequest, blob: &[u8]) -> Answer {
    match request {
        LoanRequest::Take(offer) => {
            Ok((take(it, uid, &offer).map_or(LoanReply::NoJob, LoanReply::Granted), Vec::new()))
        }
        LoanRequest::Step(id, step) => forward(it, uid, id, step, blob).map_err(|error| ApiError {
            what: format!("the cluster has refused a request for job {}", id.job),
            ..error
        }),
    }
}

/// Lends the oldest of a user's jobs that can leave.
fn take(it: &Lending, uid: u32, offer: &Offer) -> Option<Grant> {
    let is_wanted = |job: &&JobRecord| job.account.uid == uid && depart::is_eligible(job, offer);
    let mut jobs: Vec<_> = it.cluster.state().jobs.all().filter(is_wanted).cloned().collect();
    jobs.sort_by(|a, b| a.started.cmp(&b.started));
    jobs.iter().filter(|job| job.account.is_of(uid)).find_map(|job| {
        let reply = it.cluster.call(job.home, &LendJob(job.job, offer.clone()), RESUME_TIME);
        reply.inspect_err(|error| log::info!("cannot lend job {}: {error}", job.job)).ok()?
    })
}

fn forward(it: &Lending, uid: u32, id: LoanId, step: Step, blob: &[u8]) -> Answer {
    let job = it.cluster.job(id.job).filter(|job| job.account.uid == uid && !job.state().is_over());
    let (home, ticket) = (job.ok_or_else(over)?.home, RandomState::new().hash_one(()));
    if home == it.node.own() {
        return steps::serve(it, id, step, blob);
    }
    let time = match step {
        Step::Read { .. } | Step::Renew { .. } | Step::Write { .. } => ACTION_TIME,
        Step::Commit | Step::Finish { .. } | Step::Return { .. } => RESUME_TIME,
    };
    it.loans.replies.lock().insert(ticket, Vec::new());
    let reply = it.cluster.call_with_blob(home, &StepLoan { id, step, ticket }, blob, time);
    let data = it.loans.replies.lock().remove(&ticket).unwrap_or_default();
    Ok((reply.map_err(|error| error.for_user("", &it.node.config.name(home)))?, data))
}

/// Registers the request handlers of this module.
pub(crate) fn register(handle: &Arc<Lending>) {
    let handlers = &handle.cluster.handlers;
    handlers.add(handle, |it, LendJob(job, offer), _| Ok(depart::lend(it, job, &offer)));
    handlers.add(handle, |it, StepLoan { id, step, ticket }, envelope| {
        let (reply, data) = steps::serve(it, id, step, &envelope.blob)?;
        if !data.is_empty() {
            it.cluster
                .call_with_blob(envelope.from, &DeliverLoanData(ticket), &data, ACTION_TIME)
                .map_err(|error| error.for_user("", &it.node.config.name(envelope.from)))?;
        }
        Ok(reply)
    });
    handlers.add(handle, |it, DeliverLoanData(ticket), envelope| {
        it.loans.replies.lock().entry(ticket).and_modify(|data| *data = envelope.blob);
        Ok(())
    });
}
