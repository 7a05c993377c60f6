//! Remembers that jobs were active recently, so that the loads of other nodes are kept fresh,
//! and tells the balancer of new commands.

use super::Jobs;
use crate::cluster::record::{JobRecord, JobState};
use holon_api::ProcessId;
use std::sync::atomic::Ordering;

/// How long loads are polled on every tick after a job has started or a program was placed.
const ACTIVE_TICKS: u32 = 10;

impl Jobs {
    /// Records that programs may be placed from this node soon.
    pub(crate) fn note_activity(&self) {
        self.active_ticks.store(ACTIVE_TICKS, Ordering::Relaxed);
    }

    /// Records that a job has got namespaces here. A balanced one places programs only from its
    /// `home`, so the other nodes that it spreads to need not poll each other. The queue
    /// places its commands by its own reports, so a sweep causes polls only if it places more.
    pub(crate) fn note_namespaces(&self, record: &JobRecord, home: u32) {
        if record.queued.is_none() && (!record.balance || home == self.node.own()) {
            self.note_activity();
        }
    }

    /// Records that a program was placed from this node, unless the queue has chosen its node.
    pub(crate) fn note_placement(&self, process: ProcessId) {
        let is_from_queue = |it: &JobRecord| {
            it.queued.is_some()
                && (it.state() == JobState::Starting || it.main_pid() == process.pid)
        };
        if !self.cluster.state().jobs.get(process.job).is_some_and(is_from_queue) {
            self.note_activity();
        }
    }

    /// Sets what is called when a command has started in a balanced job. It must not block.
    pub(crate) fn on_balanced_start(&self, listener: impl Fn() + Send + Sync + 'static) {
        assert!(self.start_listener.set(Box::new(listener)).is_ok(), "there is only one balancer");
    }

    pub(super) fn note_command(&self, job: u32) {
        let is_balanced = self.cluster.state().jobs.get(job).is_some_and(|it| it.balance);
        if let Some(listener) = self.start_listener.get().filter(|_| is_balanced) {
            listener();
        }
    }

    /// Counts one tick, and returns whether it follows recent activity.
    pub(crate) fn take_active_tick(&self) -> bool {
        let count_down = |ticks: u32| ticks.checked_sub(1);
        self.active_ticks.fetch_update(Ordering::Relaxed, Ordering::Relaxed, count_down).is_ok()
    }
}
