//! Schedules the sampling of accessed bits.
//!
//! A *round* scans the page tables of all tracked processes. That takes a millisecond on a small
//! node and seconds with a terabyte of memory, and nothing is evicted meanwhile. Unless the need is
//! urgent, the pause after a round therefore lasts at least as long as the round.

use netproto::{Duration, Instant};

/// The normal pause during eviction. It is long enough for pages in use to be accessed.
const NORMAL_PAUSE: Duration = Duration::from_ms(500);
/// The minimum pause, for when the candidates run out before the demand is met. Memory is then
/// turning over quickly, so ages need a finer resolution.
const MIN_PAUSE: Duration = Duration::from_ms(50);
/// The pause for `Early` and `Empty` as a multiple of the last round's duration, which includes
/// time spent waiting for a CPU.
const DURATION_FACTOR: u64 = 3;
/// After this many rounds without candidates, all memory is in use and the normal pause applies.
const FRUITLESS_MAX: u32 = 4;
/// The pause while memory is almost short. These rounds establish ages before they are needed.
const EARLY_PAUSE: Duration = Duration::from_ms(2_000);

/// The reason for a round.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cause {
    /// Memory is almost short.
    Early,
    /// Eviction is active.
    Normal,
    /// Eviction is active and has run out of candidates.
    Empty,
    /// Like `Empty`, but an OOM kill is imminent or root requested the eviction.
    Urgent,
}

/// The timing and outcome of recent rounds.
#[derive(Debug, Clone, Copy)]
pub struct Rounds {
    ended: Instant,
    took: Duration,
    /// The number of consecutive rounds that found no candidates.
    fruitless: u32,
}

impl Default for Rounds {
    fn default() -> Self {
        Self::new()
    }
}

impl Rounds {
    /// Creates the state with no round recorded.
    #[must_use]
    pub const fn new() -> Self {
        Self { ended: Instant::ZERO, took: Duration::ZERO, fruitless: 0 }
    }

    /// Whether the pause for `cause` has elapsed.
    #[must_use]
    pub fn is_due(&self, now: Instant, cause: Cause) -> bool {
        let normal = NORMAL_PAUSE.max(self.took);
        let pause = match cause {
            Cause::Early => EARLY_PAUSE.max(self.took.times(DURATION_FACTOR)),
            Cause::Normal => normal,
            Cause::Empty if self.fruitless >= FRUITLESS_MAX => normal,
            Cause::Empty => self.took.times(DURATION_FACTOR).max(MIN_PAUSE).min(normal),
            Cause::Urgent => MIN_PAUSE,
        };
        now.since(self.ended) >= pause
    }

    /// Records a round that ran from `began` until `now`.
    pub const fn record_round(&mut self, began: Instant, now: Instant) {
        (self.ended, self.took) = (now, now.since(began));
    }

    /// Records whether the last round found any candidates.
    pub const fn record_found(&mut self, any: bool) {
        self.fruitless = if any { 0 } else { self.fruitless.saturating_add(1) };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> Instant {
        Instant::ZERO.after(Duration::from_ms(ms))
    }

    /// The pause in milliseconds after a round of `took` milliseconds.
    fn pause(took: u64, cause: Cause) -> Option<u64> {
        let mut rounds = Rounds::new();
        let ended = 100_000 + took;
        rounds.record_round(at(100_000), at(ended));
        (0..100_000).find(|ms| rounds.is_due(at(ended + ms), cause))
    }

    #[test]
    fn a_short_round_costs_little() {
        let all = [Cause::Early, Cause::Normal, Cause::Empty, Cause::Urgent];
        assert_eq!(all.map(|it| pause(1, it)), [2_000, 500, 50, 50].map(Some));
        assert_eq!(pause(60, Cause::Empty), Some(180));
        assert_eq!(pause(300, Cause::Empty), Some(500), "never less than one in half a second");
    }

    #[test]
    fn long_rounds_leave_time_for_eviction() {
        let all = [Cause::Early, Cause::Normal, Cause::Empty];
        assert_eq!(all.map(|it| pause(8_000, it)), [24_000, 8_000, 8_000].map(Some));
    }

    #[test]
    fn fruitless_rounds_lengthen_the_pause() {
        let mut rounds = Rounds::new();
        rounds.record_round(at(1_000), at(1_001));
        (0..FRUITLESS_MAX).for_each(|_| rounds.record_found(false));
        assert!(!rounds.is_due(at(1_100), Cause::Empty));
        assert!(rounds.is_due(at(1_501), Cause::Empty));
        rounds.record_found(true);
        assert!(rounds.is_due(at(1_100), Cause::Empty));
    }
}
