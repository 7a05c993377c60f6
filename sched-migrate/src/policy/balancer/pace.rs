//! Brings samples forward when the load is about to change, and spaces them out while it does not.

use netproto::time::{Duration, Instant};

/// The sampling interval under pressure.
pub(super) const FAST: Duration = Duration::from_ms(250);
/// The sampling interval of a node that has guests, was recently probed, or has a steady queue.
pub(super) const SLOW: Duration = Duration::from_ms(1000);
/// Rates over a shorter interval would be mostly noise.
pub(super) const INTERVAL_MIN: Duration = Duration::from_ms(50);
/// The time that a new command gets to start its tasks, or to finish.
const START_DELAY: Duration = Duration::from_ms(100);
/// How long a new command is sampled as under pressure, because it may still start its tasks.
const START_TIME: Duration = Duration::from_ms(1000);
/// How long nothing must have changed before the load counts as steady.
const STEADY_TIME: Duration = Duration::from_ms(1000);

#[derive(Debug, Default)]
pub(super) struct Pace {
    /// When an event makes a sample due.
    early: Option<Instant>,
    starting_until: Option<Instant>,
    changed: Option<Instant>,
}

impl Pace {
    /// However many commands start, the samples stay [`FAST`] apart.
    pub(super) fn on_start(&mut self, now: Instant, sampled: Instant) {
        self.bring_forward(now.after(START_DELAY).max(sampled.after(FAST)));
        (self.starting_until, self.changed) = (Some(now.after(START_TIME)), Some(now));
    }

    /// The sample waits for the threads that clean up after the process, which would count as load.
    pub(super) fn on_exit(&mut self, now: Instant) {
        self.bring_forward(now.after(INTERVAL_MIN));
    }

    fn bring_forward(&mut self, to: Instant) {
        self.early = Some(self.early.map_or(to, |early| early.min(to)));
    }

    pub(super) fn on_sample(&mut self, now: Instant, has_changed: bool) {
        let is_starting = self.starting_until.is_some_and(|until| now < until);
        self.early = self.early.filter(|early| now < *early && !is_starting);
        self.early = self.early.map(|early| early.max(now.after(INTERVAL_MIN)));
        if is_starting {
            self.bring_forward(now.after(FAST));
        }
        if has_changed {
            self.changed = Some(now);
        }
    }

    pub(super) fn early(&self) -> Option<Instant> {
        self.early
    }

    pub(super) fn is_steady(&self, sampled: Instant) -> bool {
        self.changed.is_some_and(|changed| sampled.since(changed) >= STEADY_TIME)
    }
}
