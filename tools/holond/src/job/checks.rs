//! Tracks the commands with which the daemon checks a job's health, so that a move can keep them
//! out of the job.

use parking_lot::{Condvar, Mutex};
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

/// The checks in progress on this node.
#[derive(Default)]
pub(crate) struct Checks {
    table: Mutex<Table>,
    changed: Condvar,
}

#[derive(Default)]
struct Table {
    /// For each job with a check in progress, the wait statuses that its init has reported, by PID.
    /// An exit can arrive before the PID of the check is known.
    running: HashMap<u32, HashMap<u32, i32>>,
    /// The job of each [`Pause`].
    paused: Vec<u32>,
}

impl Table {
    fn is_free(&self, job: u32) -> bool {
        !self.paused.contains(&job) && !self.running.contains_key(&job)
    }
}

impl Checks {
    /// Takes the exit of any command that a job's init has started.
    pub(crate) fn exited(&self, job: u32, pid: u32, status: i32) {
        if let Some(exits) = self.table.lock().running.get_mut(&job) {
            exits.insert(pid, status);
            self.changed.notify_all();
        }
    }

    /// The wait status of a check, if it exits within `time`.
    pub(crate) fn wait(&self, job: u32, pid: u32, time: Duration) -> Option<i32> {
        let status = |table: &Table| table.running.get(&job)?.get(&pid).copied();
        let mut table = self.table.lock();
        self.changed.wait_while_for(&mut table, |it| status(it).is_none(), time);
        status(&table)
    }

    /// Reserves a job for one check, unless another is in progress or checks are paused.
    pub(crate) fn reserve(&self, job: u32) -> bool {
        let mut table = self.table.lock();
        let is_free = table.is_free(job);
        if is_free {
            table.running.insert(job, HashMap::new());
        }
        is_free
    }

    pub(crate) fn is_free(&self, job: u32) -> bool {
        self.table.lock().is_free(job)
    }

    pub(crate) fn is_paused(&self, job: u32) -> bool {
        self.table.lock().paused.contains(&job)
    }

    pub(crate) fn release(&self, job: u32) {
        self.table.lock().running.remove(&job);
        self.changed.notify_all();
    }
}

/// Keeps a job from being checked.
pub(crate) struct Pause(Arc<Checks>, u32);

/// Ends a check that is in progress, without counting it, and prevents further ones.
pub(crate) fn pause(checks: &Arc<Checks>, job: u32) -> Pause {
    let mut table = checks.table.lock();
    table.paused.push(job);
    checks.changed.wait_while(&mut table, |it| it.running.contains_key(&job));
    Pause(checks.clone(), job)
}

impl Drop for Pause {
    fn drop(&mut self) {
        let paused = &mut self.0.table.lock().paused;
        if let Some(index) = paused.iter().position(|job| *job == self.1) {
            paused.swap_remove(index);
        }
    }
}
