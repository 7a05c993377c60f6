//! The cost of a move: a fixed part plus a part per byte, both learned from real moves.

use netproto::time::Duration;

use super::fixed::{blend, scale};

const GIB: u64 = 1 << 30;
/// The window in which estimates above the initial ones fade.
const FADING: Duration = Duration::from_ms(10 * 60 * 1000);

#[derive(Debug)]
pub(super) struct Cost {
    fixed: Duration,
    per_gib: Duration,
    initial: [Duration; 2],
}

impl Cost {
    pub(super) fn new(fixed: Duration, bytes_per_second: u64) -> Self {
        let per_gib = Duration::from_ns(scale(1_000_000_000, GIB, bytes_per_second));
        let fixed = fixed.max(Duration::from_ms(1));
        Self { fixed, per_gib, initial: [fixed, per_gib] }
    }

    /// Lets time pass. A high estimate prevents the moves that would correct it, so the slow moves
    /// of one bad moment must not count forever.
    pub(super) fn fade(&mut self, elapsed: Duration) {
        for (part, initial) in [&mut self.fixed, &mut self.per_gib].into_iter().zip(self.initial) {
            let faded = blend(part.as_ns(), initial.as_ns(), elapsed, FADING);
            *part = Duration::from_ns(faded.min(part.as_ns()));
        }
    }

    pub(super) fn of(&self, bytes: u64) -> Duration {
        self.fixed.plus(Duration::from_ns(scale(self.per_gib.as_ns(), bytes, GIB)))
    }

    /// Corrects half of the error, and divides the correction between the two parts by their
    /// shares in the prediction. Small moves thus teach the fixed part and large ones the rate.
    pub(super) fn learn(&mut self, duration: Duration, bytes: u64) {
        let predicted = self.of(bytes).as_ns();
        // One stalled move must not stop balancing.
        let observed = duration.as_ns().min(predicted.saturating_mul(8));
        let correct = |part: Duration, share: u64| {
            let full = scale(part.as_ns(), observed, predicted);
            let step = scale(full.abs_diff(part.as_ns()), share, predicted) / 2;
            let step = Duration::from_ns(step);
            let new = if observed > predicted { part.plus(step) } else { part.minus(step) };
            new.max(Duration::from_ms(1))
        };
        let fixed = self.fixed.as_ns();
        self.per_gib = correct(self.per_gib, predicted - fixed);
        self.fixed = correct(self.fixed, fixed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_high_estimate_fades() {
        for (observed_ms, faded_ms) in [(500, 200), (20, 60)] {
            let mut cost = Cost::new(Duration::from_ms(100), GIB);
            cost.learn(Duration::from_ms(observed_ms), 0);
            cost.fade(FADING);
            assert_eq!(cost.of(0).as_ms(), faded_ms);
        }
    }

    #[test]
    fn both_parts_are_learned() {
        let mut cost = Cost::new(Duration::from_ms(100), GIB);
        for _ in 0..20 {
            cost.learn(Duration::from_ms(2000), 0);
            cost.learn(Duration::from_ms(12_000), GIB);
        }
        assert!(cost.of(0).as_ms().abs_diff(2000) < 100, "{cost:?}");
        assert!(cost.of(GIB).as_ms().abs_diff(12_000) < 600, "{cost:?}");
    }
}
