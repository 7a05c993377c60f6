//! The requests to a home about its queue and its history, and their handlers.

use super::cancel::{self, CancelQueued};
use super::reports::{self, GetRoom};
use super::sweeps::{self, CloseSweep, GetSweeps};
use super::{submit, Queue};
use crate::cluster::record::JobRecord;
use crate::host::users::Account;
use crate::job::namespaces;
use crate::rpc::request;
use holon_api::queue::{QueueRow, Selection};
use holon_api::request::RunSpec;
use holon_api::rows::JobRow;
use serde::{Deserialize, Serialize};
use std::ops::Bound::{Excluded, Unbounded};
use std::sync::Arc;

/// The most rows in one reply.
const PAGE_ROWS: usize = 500;

/// Adds a job to the receiver's queue, and returns its number.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct SubmitJob {
    pub(crate) spec: RunSpec,
    pub(crate) account: Account,
}
request!(SubmitJob => u32);

/// Asks how many jobs each user has in the receiver's queue.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct GetQueues;
request!(GetQueues => Vec<QueueRow>);

/// Asks for a job that the sender's table lacks.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct FindJob {
    pub(crate) job: u32,
}
request!(FindJob => Option<Found>);

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Found {
    Waiting(Box<JobRow>),
    /// It has started, and may have ended.
    Recorded(Box<JobRecord>),
}

/// Lists the next of the receiver's waiting and ended jobs whose numbers are above `after`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ListKept {
    pub(crate) selection: Selection,
    pub(crate) after: u32,
}
request!(ListKept => Vec<JobRow>);

pub(super) fn register(queue: &Arc<Queue>) {
    let handlers = &queue.cluster.handlers;
    handlers.add(queue, |queue, SubmitJob { spec, account }, envelope| {
        let (from, here) = (queue.node.config.name(envelope.from), queue.node.name());
        match account.stranger(&from, here) {
            Some(why) => Err(namespaces::stranger("cannot queue the job", why)),
            None => submit::submit(queue, spec, account),
        }
    });
    handlers.add(queue, |queue, GetRoom { is_filling }, envelope| {
        // The planner tells this node itself, because it may have too many jobs here.
        if envelope.from != queue.node.own() {
            reports::note_filling(queue, envelope.from, is_filling);
        }
        Ok(reports::own(queue))
    });
    handlers.add(queue, |queue, GetQueues, _| Ok(rows(queue)));
    handlers.add(queue, |queue, FindJob { job }, _| Ok(find(queue, job)));
    handlers.add(queue, |queue, request: ListKept, _| Ok(list(queue, &request)));
    handlers.add(queue, |queue, request: GetSweeps, _| Ok(sweeps::parts(queue, &request)));
    handlers.add(queue, |queue, request: CloseSweep, _| sweeps::close(queue, request));
    handlers.add(queue, |queue, request: CancelQueued, _| cancel::cancel(queue, &request));
}

/// A row for each user who has jobs in this queue.
pub(crate) fn rows(queue: &Queue) -> Vec<QueueRow> {
    let tickets = queue.tickets();
    let paused = Vec::from_iter(tickets.started.values().filter(|it| it.is_paused));
    let busy = tickets.lines.iter().filter(|(_, line)| line.waiting() + line.running > 0);
    let rows = busy.map(|(&uid, line)| QueueRow {
        home: queue.node.name().into(),
        user: line.user.clone(),
        uid,
        waiting: line.waiting(),
        running: line.running,
        paused: paused.iter().map(|it| u32::from(it.ticket.uid == uid)).sum(),
        waits_for: line.waits_for(),
    });
    rows.collect()
}

/// A job goes from the tickets to the table to the history, and is always in at least one.
pub(super) fn find(queue: &Queue, job: u32) -> Option<Found> {
    let tickets = queue.tickets();
    let ticket = tickets.waiting.get(&job).or(tickets.started.get(&job).map(|it| &it.ticket));
    let record = queue.cluster.job(job).filter(|record| {
        ticket.is_none_or(|it| record.was_submitted(queue.node.own(), &it.submitted))
    });
    let waiting = ticket.map(|it| Found::Waiting(Box::new(tickets.row(it, queue.node.name()))));
    drop(tickets);
    let recorded = |it| Found::Recorded(Box::new(it));
    record.map(recorded).or(waiting).or_else(|| queue.jobs.history.get(job).map(recorded))
}

pub(super) fn list(queue: &Queue, ListKept { selection, after }: &ListKept) -> Vec<JobRow> {
    let row = |record: &JobRecord| record.row(&queue.node.config, 0);
    if let Some(job) = selection.job {
        return Vec::from_iter(find(queue, job).filter(|_| job > *after).map(|it| match it {
            Found::Waiting(row) => *row,
            Found::Recorded(record) => row(&record),
        }));
    }
    let (name, later) = (selection.name.as_deref(), (Excluded(*after), Unbounded));
    let tickets = queue.tickets();
    // One that is being started has no record yet.
    let unrecorded = tickets.started.range(later).filter(|it| queue.cluster.job(*it.0).is_none());
    let all = unrecorded.map(|it| &it.1.ticket).chain(tickets.waiting.range(later).map(|it| it.1));
    let named = all.filter(|it| name.is_none() || it.name.as_deref() == name);
    let named = named.take(PAGE_ROWS + tickets.started.len());
    let mut rows = Vec::from_iter(named.map(|it| tickets.row(it, queue.node.name())));
    drop(tickets);
    if !selection.only_waiting {
        rows.extend(queue.jobs.history.page(name, *after, PAGE_ROWS).iter().map(row));
    }
    rows.sort_by_key(|it| it.job);
    rows.truncate(PAGE_ROWS);
    rows
}
