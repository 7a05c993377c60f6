//! Decides when to evict pages, and how many.
//!
//! # States
//! - `Idle` evicts nothing. It changes to `Evicting` when memory is *short* (below the low
//!   watermark, or requested by reclaim), or when tasks stall below the high watermark.
//! - `Evicting` evicts up to the high watermark, and changes to `Idle` once there has been no
//!   demand for `idle_after`. It changes to `Backoff` if too many evicted pages refault.
//! - `Backoff` backs off because the working set does not fit, so eviction would only add stalls.
//!   It changes to `Idle` after `backoff`, or to `Evicting` as soon as memory is short.
//!
//! # Invariants
//! - Between the watermarks, the amount of free memory neither starts nor ends eviction.
//! - Stalls above the high watermark never start eviction. They have other causes, such as
//!   fragmentation, which eviction would not cure.
//! - The backoff never starts while memory is short.

use netproto::{Duration, Instant};

/// The thresholds and durations of the policy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// The [`Reading::stall`] at which eviction starts, if free memory is below `free_high`.
    pub stall_start: u32,
    /// The low watermark: eviction starts below this many free pages.
    pub free_low: u64,
    /// The high watermark: eviction continues until this many pages are free.
    pub free_high: u64,
    /// How long there must be no demand before the state returns to `Idle`.
    pub calm: Duration,
    /// How long to back off when eviction does not help.
    pub pause: Duration,
    /// The maximum number of pages to evict in one step.
    pub step_max: u32,
    /// The percentage of early refaults above which eviction backs off.
    pub returns_max: u32,
}

/// The measurements of the last interval.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Reading {
    /// The memory stall time (PSI "some"), in hundredths of a per cent of the interval.
    pub stall: u32,
    /// The number of free pages.
    pub free: u64,
    /// Pages requested by kernel reclaim or by a task that needs free memory.
    pub asked: u64,
    /// The number of evicted pages.
    pub went: u64,
    /// The number of pages that refaulted soon after their eviction.
    pub returned: u64,
}

/// The state of the policy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum State {
    /// No eviction is needed.
    Calm,
    /// Eviction is active. With `Some`, there has been no demand since that time.
    Evicting(Option<Instant>),
    /// Eviction did not help; back off until this time.
    Resting(Instant),
}

/// The state machine that starts and stops eviction.
#[derive(Debug, Clone, Copy)]
pub struct Pressure {
    limits: Limits,
    state: State,
    /// Recent evictions and, in `refaulted`, early refaults. Both are halved at each poll.
    went: u64,
    returned: u64,
}

impl Pressure {
    /// Starts in [`State::Calm`].
    #[must_use]
    pub const fn new(limits: Limits) -> Self {
        Self { limits, state: State::Calm, went: 0, returned: 0 }
    }

    /// The current state.
    #[must_use]
    pub const fn state(&self) -> State {
        self.state
    }

    /// Sets the low and high watermarks, in free pages.
    pub const fn set_free(&mut self, low: u64, high: u64) {
        (self.limits.free_low, self.limits.free_high) = (low, high);
    }

    fn is_pressed(&self, reading: &Reading) -> bool {
        let limits = &self.limits;
        let is_stalled = reading.stall >= limits.stall_start && reading.free < limits.free_high;
        is_stalled || self.is_short(reading)
    }

    /// Whether allocations depend on eviction.
    const fn is_short(&self, reading: &Reading) -> bool {
        reading.free < self.limits.free_low || reading.asked > 0
    }

    fn is_relieved(&self, reading: &Reading) -> bool {
        reading.free >= self.limits.free_high && reading.asked == 0
    }

    fn pays(&self) -> bool {
        let max = self.went.saturating_mul(u64::from(self.limits.returns_max)) / 100;
        self.went < u64::from(self.limits.step_max) || self.returned <= max
    }

    /// Advances the state, and returns the number of pages to evict now.
    pub fn poll(&mut self, now: Instant, reading: &Reading) -> u32 {
        self.went = (self.went / 2).saturating_add(reading.went);
        self.returned = (self.returned / 2).saturating_add(reading.returned);
        self.state = match self.state {
            State::Calm if self.is_pressed(reading) => State::Evicting(None),
            State::Calm => State::Calm,
            // Keep evicting while memory is short: running out is worse than thrashing.
            State::Evicting(_) if !self.pays() && !self.is_short(reading) => {
                (self.went, self.returned) = (0, 0);
                State::Resting(now.after(self.limits.pause))
            }
            State::Evicting(since) if self.is_relieved(reading) => match since {
                Some(since) if now.since(since) >= self.limits.calm => State::Calm,
                Some(since) => State::Evicting(Some(since)),
                None => State::Evicting(Some(now)),
            },
            State::Evicting(_) => State::Evicting(None),
            State::Resting(until) if now >= until => State::Calm,
            State::Resting(_) if self.is_short(reading) => State::Evicting(None),
            State::Resting(until) => State::Resting(until),
        };
        match self.state {
            State::Evicting(None) => self.step(reading),
            State::Evicting(Some(_)) | State::Calm | State::Resting(_) => 0,
        }
    }

    /// The shortfall from the high watermark or the requested amount, up to `step_max`.
    fn step(&self, reading: &Reading) -> u32 {
        let missing = self.limits.free_high.saturating_sub(reading.free).max(reading.asked);
        u32::try_from(missing).unwrap_or(u32::MAX).min(self.limits.step_max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMITS: Limits = Limits {
        stall_start: 500,
        free_low: 1_000,
        free_high: 3_000,
        calm: Duration::from_ms(2_000),
        pause: Duration::from_ms(5_000),
        step_max: 512,
        returns_max: 30,
    };
    const QUIET: Reading = Reading { stall: 0, free: 5_000, asked: 0, went: 0, returned: 0 };

    fn at(ms: u64) -> Instant {
        Instant::ZERO.after(Duration::from_ms(ms))
    }

    #[test]
    fn begins_on_each_kind_of_pressure() {
        for reading in [
            Reading { stall: 500, free: 2_999, ..QUIET },
            Reading { free: 999, ..QUIET },
            Reading { asked: 1, ..QUIET },
        ] {
            let mut pressure = Pressure::new(LIMITS);
            assert_eq!(pressure.poll(at(0), &QUIET), 0);
            assert!(pressure.poll(at(1), &reading) > 0, "{reading:?}");
        }
        let mut pressure = Pressure::new(LIMITS);
        let enough = Reading { stall: 10_000, ..QUIET };
        assert_eq!(pressure.poll(at(0), &enough), 0, "the stall has another cause");
    }

    #[test]
    fn becomes_idle_after_a_period_without_demand() {
        let mut pressure = Pressure::new(LIMITS);
        assert_eq!(pressure.poll(at(0), &Reading { free: 900, ..QUIET }), 512);
        let between = Reading { free: 2_900, stall: 300, ..QUIET };
        assert_eq!(pressure.poll(at(1), &between), 100, "goes on between the limits");
        assert_eq!(pressure.poll(at(2), &QUIET), 0, "eviction pauses");
        assert_eq!(pressure.poll(at(3), &between), 100, "but it is not over");
        assert_eq!(pressure.poll(at(4), &QUIET), 0);
        assert_eq!(pressure.poll(at(2_004), &QUIET), 0);
        assert_eq!(pressure.state(), State::Calm);
        assert_eq!(pressure.poll(at(2_005), &between), 0, "does not begin between the limits");
    }

    #[test]
    fn backs_off_when_evicted_pages_refault() {
        let mut pressure = Pressure::new(LIMITS);
        let bad = Reading { stall: 5_000, free: 2_000, went: 600, returned: 400, ..QUIET };
        assert_eq!(pressure.poll(at(0), &bad), 512, "eviction has not been tried yet");
        assert_eq!(pressure.poll(at(1), &bad), 0);
        assert_eq!(pressure.state(), State::Resting(at(5_001)));
        assert_eq!(pressure.poll(at(2), &Reading { went: 0, returned: 0, ..bad }), 0);
        let empty = Reading { free: 10, ..bad };
        assert!(pressure.poll(at(3), &empty) > 0, "unless memory is all but gone");
        assert_eq!(pressure.poll(at(4), &bad), 0, "and again");
        let requested = Reading { asked: 100, ..bad };
        assert!(pressure.poll(at(5), &requested) > 0, "or the kernel asks");
    }

    #[test]
    fn continues_while_few_pages_refault() {
        let mut pressure = Pressure::new(LIMITS);
        let good = Reading { free: 900, went: 600, returned: 50, ..QUIET };
        assert!((0..100).all(|ms| pressure.poll(at(ms), &good) > 0));
    }
}
