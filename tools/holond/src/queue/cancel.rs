//! Takes jobs out of the queue before they start.

use super::tickets::{Phase, Ticket, Tickets};
use super::{archive, Queue};
use crate::cluster::table;
use crate::job::lifecycle::status::STOP_SIGNALS;
use crate::rpc::{request, ACTION_TIME};
use holon_api::{ApiError, Code};
use serde::{Deserialize, Serialize};
use std::time::Instant;

const SIGNAL_BASE: i32 = 128;

/// Cancels the waiting ones of some jobs, if the signal is one that ends jobs.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct CancelQueued {
    pub(crate) uid: u32,
    pub(crate) which: Which,
    pub(crate) signal: i32,
}
request!(CancelQueued => Cancelled);

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Which {
    Job(u32),
    Named(String),
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Cancelled {
    pub(crate) count: usize,
    /// Those that have started, and are ready for the signal.
    pub(crate) started: Vec<u32>,
}

impl CancelQueued {
    fn applies(&self, ticket: &Ticket) -> bool {
        ticket.uid == self.uid
            && match &self.which {
                Which::Job(job) => ticket.job == *job,
                Which::Named(name) => ticket.name.as_ref() == Some(name),
            }
    }

    fn take_waiting(&self, tickets: &mut Tickets) -> Vec<Ticket> {
        let is_chosen = |it: &&Ticket| STOP_SIGNALS.contains(&self.signal) && self.applies(it);
        let range = if let Which::Job(job) = self.which { job..=job } else { 0..=u32::MAX };
        let chosen = tickets.waiting.range(range).map(|it| it.1).filter(is_chosen);
        let jobs = Vec::from_iter(chosen.map(|it| it.job));
        jobs.into_iter().filter_map(|job| tickets.remove(job)).collect()
    }
}

pub(super) fn cancel(queue: &Queue, request: &CancelQueued) -> Result<Cancelled, ApiError> {
    drop(queue.tickets());
    let (mut guard, end) = (queue.tickets.lock(), Instant::now() + queue.node.time(ACTION_TIME));
    let mut count = 0;
    // A start that is in progress either succeeds, or returns its job to the line.
    while let Some(tickets) = guard.as_mut() {
        let taken = request.take_waiting(tickets);
        count += taken.len();
        // With the lock held, no lookup finds these jobs in neither the queue nor the history.
        store(queue, &taken, request.signal)?;
        let started = tickets.started.values().filter(|it| request.applies(&it.ticket));
        if started.clone().all(|it| it.phase != Phase::Launching) {
            queue.planner.ring();
            return Ok(Cancelled { count, started: started.map(|it| it.ticket.job).collect() });
        }
        if queue.launched.wait_until(&mut guard, end).timed_out() {
            break;
        }
    }
    Err(ApiError::new(Code::Partial, "cannot signal all jobs", "one is still being started")
        .fix("repeat the command"))
}

fn store(queue: &Queue, tickets: &[Ticket], signal: i32) -> Result<(), ApiError> {
    if tickets.is_empty() {
        return Ok(());
    }
    let records = tickets.iter().map(|ticket| {
        let why = "it was cancelled before it started".into();
        archive::unstarted(queue, &archive::reread(queue, ticket), SIGNAL_BASE + signal, why)
    });
    // On a full disk, it matters more that they are gone.
    let noted = queue.jobs.history.add(&Vec::from_iter(records));
    noted.unwrap_or_else(|error| log::warn!("cannot record the end of cancelled jobs: {error}"));
    let jobs = Vec::from_iter(tickets.iter().map(|it| it.job));
    queue.spool.remove(&jobs).map_err(|error| {
        let why = format!("cannot remove them from {}: {error}", queue.spool.dir.display());
        ApiError::new(Code::Partial, "the cancelled jobs may start after a reboot", why)
    })?;
    jobs.into_iter().for_each(|job| queue.cluster.state().jobs.release(job));
    // The removed files may have been the only record of the last job number.
    table::store::write(&queue.cluster);
    Ok(())
}
