//! The time limit of a step, which starts anew whenever the step advances.

use netproto::time::{Duration, Instant};

use crate::timing::Timing;

/// When a step times out.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Deadline {
    at: Instant,
    /// How long the step may go without progress.
    limit: Duration,
    /// No progress postpones it beyond this, so a peer cannot keep a process frozen for ever.
    latest: Instant,
}

impl Deadline {
    /// The deadline of a step that begins now.
    pub(crate) const fn new(now: Instant, limit: Duration, timing: &Timing) -> Self {
        let at = now.after(limit);
        Self { at, limit, latest: at.after(timing.overtime) }
    }

    pub(crate) const fn at(self) -> Instant {
        self.at
    }

    /// The step has advanced.
    pub(crate) fn renew(&mut self, now: Instant) {
        self.at = now.after(self.limit).min(self.latest);
    }
}
