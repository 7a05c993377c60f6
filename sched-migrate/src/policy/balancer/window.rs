//! How many units may leave this node at once.
//!
//! Concurrent moves share the source's CPUs and its link, and nobody knows in advance how many
//! these can carry. The limit therefore works like a congestion window: it grows while it holds
//! units back and moves stay quick, and is halved when one is slow or fails.

use netproto::time::Duration;

/// The initial limit, which also applies to each single target and to large units.
pub(super) const DEPARTURES_MIN: usize = 4;
/// The module sends this many freeze images in parallel.
const DEPARTURES_MAX: usize = 64;
/// The places that a quick move adds, so that one round of quick moves reaches the maximum.
pub(super) const GROWTH: usize = 15;
/// A move is slow if it takes this many times as long as the quickest one.
const SLOW_FACTOR: u64 = 3;

/// The state of one series of departures.
#[derive(Debug, Default)]
pub(super) struct Window {
    extra: usize,
    quickest: Option<Duration>,
    /// Whether the last plan has made a unit wait for a place.
    pub(super) holds_back: bool,
}

impl Window {
    pub(super) fn limit(&self) -> usize {
        DEPARTURES_MIN + self.extra
    }

    pub(super) fn has_grown(&self) -> bool {
        self.extra > 0
    }

    /// Takes the duration of a successful move, and returns whether more units should follow.
    pub(super) fn on_done(&mut self, duration: Duration) -> bool {
        let quickest = self.quickest.map_or(duration, |it| it.min(duration));
        self.quickest = Some(quickest);
        if duration > quickest.times(SLOW_FACTOR) {
            self.halve();
            return false;
        }
        if self.holds_back {
            self.extra = (self.extra + GROWTH).min(DEPARTURES_MAX - DEPARTURES_MIN);
        }
        self.holds_back
    }

    pub(super) fn halve(&mut self) {
        self.extra = (self.limit() / 2).saturating_sub(DEPARTURES_MIN);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_grows_only_while_it_is_needed_and_moves_stay_quick() {
        let mut window = Window::default();
        let mut limit_after = |holds_back, moves, ms| {
            window.holds_back = holds_back;
            for _ in 0..moves {
                window.on_done(Duration::from_ms(ms));
            }
            window.limit()
        };
        assert_eq!(limit_after(false, 9, 100), 4);
        assert_eq!(limit_after(true, 2, 300), 34);
        assert_eq!(limit_after(true, 99, 100), 64);
        assert_eq!(limit_after(true, 1, 301), 32);
        assert_eq!(limit_after(true, 9, 301), 4);
    }
}
