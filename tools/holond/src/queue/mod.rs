//! The queue of this home: jobs that start when the cluster has room for them. The policy is in
//! `sched_migrate::policy::queue`. See `docs/internals/queue.md`.

mod archive;
pub(crate) mod cancel;
mod launch;
mod meter;
mod pauses;
mod planner;
mod reports;
pub(crate) mod requests;
mod spool;
pub(crate) mod submit;
pub(crate) mod sweeps;
#[cfg(test)]
mod tests;
mod tickets;

use crate::cluster::Cluster;
use crate::host::cgroup::{self, freezer};
use crate::job::Jobs;
use crate::node::Node;
use crossbeam_channel::{bounded, Receiver, Sender};
use parking_lot::{Condvar, MappedMutexGuard, Mutex, MutexGuard};
use spool::Spool;
use std::sync::Arc;
use std::time::Instant;
use tickets::Tickets;

/// The waiting jobs of this home, and this node's part in running those of all homes.
pub(crate) struct Queue {
    node: Arc<Node>,
    cluster: Arc<Cluster>,
    jobs: Arc<Jobs>,
    spool: Spool,
    /// Read from the spool when they are first needed. Taken before the history and the cluster's
    /// state.
    tickets: Mutex<Option<Tickets>>,
    /// Notified when a start is over.
    launched: Condvar,
    /// Held for a user's submission, and for a change of that user's sweeps.
    turns: crate::host::turns::Turns,
    meter: Mutex<meter::Meter>,
    planner: Bell,
    archiver: Bell,
    /// The origin of the policy's clock.
    epoch: Instant,
}

/// Wakes a thread. Calls that come while it is busy count as one.
struct Bell(Sender<()>, Receiver<()>);

impl Bell {
    fn new() -> Self {
        let (sender, receiver) = bounded(1);
        Self(sender, receiver)
    }

    fn ring(&self) {
        let _ = self.0.try_send(());
    }
}

impl Queue {
    pub(crate) fn new(jobs: &Arc<Jobs>) -> Arc<Self> {
        let queue = Arc::new(Self {
            node: jobs.node.clone(),
            cluster: jobs.cluster.clone(),
            jobs: jobs.clone(),
            spool: Spool::new(&jobs.node.state_dir),
            tickets: Mutex::default(),
            launched: Condvar::new(),
            turns: Default::default(),
            meter: Mutex::default(),
            planner: Bell::new(),
            archiver: Bell::new(),
            epoch: Instant::now(),
        });
        requests::register(&queue);
        queue
    }

    /// Reserves the numbers of the waiting jobs, and resumes the paused ones, whose inits could not
    /// be adopted otherwise.
    pub(crate) fn take_over(&self) {
        self.reserve_numbers();
        cgroup::instances().into_iter().for_each(freezer::thaw_any);
    }

    /// The stored table may lack the number of a job whose start was interrupted.
    fn reserve_numbers(&self) {
        for (job, is_started) in self.spool.list() {
            let jobs = &mut self.cluster.state().jobs;
            jobs.note_number(job);
            if !is_started {
                jobs.reserve(job);
            }
        }
    }

    /// Starts the threads. The jobs of an earlier daemon must have been adopted.
    pub(crate) fn start(self: &Arc<Self>) -> std::io::Result<()> {
        let spawn = |name: &str, run: fn(&Arc<Self>)| {
            let queue = self.clone();
            std::thread::Builder::new().name(name.into()).spawn(move || run(&queue)).map(drop)
        };
        spawn("queue", planner::run)?;
        spawn("history", archive::run)?;
        spawn("pauses", pauses::run)
    }

    fn tickets(&self) -> MappedMutexGuard<'_, Tickets> {
        MutexGuard::map(self.tickets.lock(), |it| it.get_or_insert_with(|| archive::recover(self)))
    }

    fn now_ms(&self) -> u64 {
        u64::try_from(self.epoch.elapsed().as_millis()).unwrap_or(u64::MAX)
    }
}
