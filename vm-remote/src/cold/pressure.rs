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
    pub idle_after: Duration,
    /// How long to back off when eviction does not help.
    pub backoff: Duration,
    /// The maximum number of pages to evict in one step.
    pub step_max: u32,
    /// The percentage of early refaults above which eviction backs off.
    pub refault_percent_max: u32,
}

/// The measurements of the last interval.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Reading {
    /// The memory stall time (PSI "some"), in hundredths of a per cent of the interval.
    pub stall: u32,
    /// The number of free pages.
    pub free: u64,
    /// Pages requested by kernel reclaim or by a task that needs free memory.
    pub requested: u64,
    /// The number of evicted pages.
    pub evicted: u64,
    /// The number of pages that refaulted soon after their eviction.
    pub refaulted: u64,
}

/// The state of the policy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum State {
    /// No eviction is needed.
    Idle,
    /// Eviction is active. With `Some`, there has been no demand since that time.
    Evicting(Option<Instant>),
    /// Eviction did not help; back off until this time.
    Backoff(Instant),
}

/// The state machine that starts and stops eviction.
#[derive(Debug, Clone, Copy)]
pub struct Pressure {
    limits: Limits,
    state: State,
    /// Recent evictions and, in `refaulted`, early refaults. Both are halved at each poll.
    evicted: u64,
    refaulted: u64,
}

impl Pressure {
    /// Starts in [`State::Idle`].
    #[must_use]
    pub const fn new(limits: Limits) -> Self {
        Self { limits, state: State::Idle, evicted: 0, refaulted: 0 }
    }

    /// The current state.
    #[must_use]
    pub const fn state(&self) -> State {
        self.state
    }

    /// Sets the low and high watermarks, in free pages.
    pub const fn set_watermarks(&mut self, low: u64, high: u64) {
        (self.limits.free_low, self.limits.free_high) = (low, high);
    }

    fn is_under_pressure(&self, reading: &Reading) -> bool {
        let limits = &self.limits;
        let is_stalled = reading.stall >= limits.stall_start && reading.free < limits.free_high;
        is_stalled || self.is_short(reading)
    }

    /// Whether allocations depend on eviction.
    const fn is_short(&self, reading: &Reading) -> bool {
        reading.free < self.limits.free_low || reading.requested > 0
    }

    fn is_relieved(&self, reading: &Reading) -> bool {
        reading.free >= self.limits.free_high && reading.requested == 0
    }

    fn is_effective(&self) -> bool {
        let max = self.evicted.saturating_mul(u64::from(self.limits.refault_percent_max)) / 100;
        self.evicted < u64::from(self.limits.step_max) || self.refaulted <= max
    }

    /// Advances the state, and returns the number of pages to evict now.
    pub fn poll(&mut self, now: Instant, reading: &Reading) -> u32 {
        self.evicted = (self.evicted / 2).saturating_add(reading.evicted);
        self.refaulted = (self.refaulted / 2).saturating_add(reading.refaulted);
        self.state = match self.state {
            State::Idle if self.is_under_pressure(reading) => State::Evicting(None),
            State::Idle => State::Idle,
            // Keep evicting while memory is short: running out is worse than thrashing.
            State::Evicting(_) if !self.is_effective() && !self.is_short(reading) => {
                (self.evicted, self.refaulted) = (0, 0);
                State::Backoff(now.after(self.limits.backoff))
            }
            State::Evicting(since) if self.is_relieved(reading) => match since {
                Some(since) if now.since(since) >= self.limits.idle_after => State::Idle,
                Some(since) => State::Evicting(Some(since)),
                None => State::Evicting(Some(now)),
            },
            State::Evicting(_) => State::Evicting(None),
            State::Backoff(until) if now >= until => State::Idle,
            State::Backoff(_) if self.is_short(reading) => State::Evicting(None),
            State::Backoff(until) => State::Backoff(until),
        };
        match self.state {
            State::Evicting(None) => self.step(reading),
            State::Evicting(Some(_)) | State::Idle | State::Backoff(_) => 0,
        }
    }

    /// The shortfall from the high watermark or the requested amount, up to `step_max`.
    fn step(&self, reading: &Reading) -> u32 {
        let missing = self.limits.free_high.saturating_sub(reading.free).max(reading.requested);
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
        idle_after: Duration::from_ms(2_000),
        backoff: Duration::from_ms(5_000),
        step_max: 512,
        refault_percent_max: 30,
    };
    const QUIET: Reading =
        Reading { stall: 0, free: 5_000, requested: 0, evicted: 0, refaulted: 0 };

    fn at(ms: u64) -> Instant {
        Instant::ZERO.after(Duration::from_ms(ms))
    }

    #[test]
    fn begins_on_each_kind_of_pressure() {
        for reading in [
            Reading { stall: 500, free: 2_999, ..QUIET },
            Reading { free: 999, ..QUIET },
            Reading { requested: 1, ..QUIET },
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
        assert_eq!(pressure.state(), State::Idle);
        assert_eq!(pressure.poll(at(2_005), &between), 0, "does not begin between the limits");
    }

    #[test]
    fn backs_off_when_evicted_pages_refault() {
        let mut pressure = Pressure::new(LIMITS);
        let bad = Reading { stall: 5_000, free: 2_000, evicted: 600, refaulted: 400, ..QUIET };
        assert_eq!(pressure.poll(at(0), &bad), 512, "eviction has not been tried yet");
        assert_eq!(pressure.poll(at(1), &bad), 0);
        assert_eq!(pressure.state(), State::Backoff(at(5_001)));
        assert_eq!(pressure.poll(at(2), &Reading { evicted: 0, refaulted: 0, ..bad }), 0);
        let empty = Reading { free: 10, ..bad };
        assert!(pressure.poll(at(3), &empty) > 0, "unless memory is all but gone");
        assert_eq!(pressure.poll(at(4), &bad), 0, "and again");
        let requested = Reading { requested: 100, ..bad };
        assert!(pressure.poll(at(5), &requested) > 0, "or the kernel asks");
    }

    #[test]
    fn continues_while_few_pages_refault() {
        let mut pressure = Pressure::new(LIMITS);
        let good = Reading { free: 900, evicted: 600, refaulted: 50, ..QUIET };
        assert!((0..100).all(|ms| pressure.poll(at(ms), &good) > 0));
    }
}
