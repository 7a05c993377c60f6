//! Tells the driver that a slow step of a migration is advancing, so that it does not time out.

use core::sync::atomic::{AtomicU64, Ordering};

use kapi::clock;
use sched_migrate::Timing;

use super::Input;
use crate::net;

/// Rate limit for a migration's progress reports: the time of the last one, or of the start.
pub(crate) struct Pulse(AtomicU64);

impl Pulse {
    pub(crate) fn starting_now() -> Self {
        Self(AtomicU64::new(clock::now_ns()))
    }

    /// Queues a report if one is due. May sleep.
    pub(crate) fn beat(&self, report: impl FnOnce() -> Input) {
        let period_ns = Timing::standard().progress_period.times(net::timescale().into()).as_ns();
        let (last_ns, now_ns) = (self.0.load(Ordering::Relaxed), clock::now_ns());
        if now_ns.saturating_sub(last_ns) < period_ns {
            return;
        }
        // Of the helpers that find it due at once, only one reports.
        let is_first = self.0.swap(now_ns, Ordering::Relaxed) == last_ns;
        if let (true, Ok(proc)) = (is_first, super::get()) {
            proc.push(report());
        }
    }
}
