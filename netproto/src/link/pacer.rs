//! Spaces out packets, so that a congestion window is not sent in one burst.

use crate::time::{Duration, Instant};

/// The longest scheduling delay for which the sender may catch up.
const LATENESS_MAX: Duration = Duration::from_ms(10);

#[derive(Debug, Clone, Copy)]
pub(crate) struct Pacer {
    next_at: Instant,
    /// Whether, at the last send, the next packet was blocked only by the pacer.
    is_backlogged: bool,
}

impl Pacer {
    pub(crate) const fn new() -> Self {
        Self { next_at: Instant::ZERO, is_backlogged: false }
    }

    /// Whether a packet may be sent at `now`.
    pub(crate) fn is_open(&self, now: Instant) -> bool {
        self.next_at <= now
    }

    /// When the next packet may be sent.
    pub(crate) const fn next_at(&self) -> Instant {
        self.next_at
    }

    /// Schedules the next packet `spacing` after this one. If packets were waiting, the interval
    /// starts at the scheduled time, so that a late driver catches up. Idle time earns no credit.
    pub(crate) fn on_sent(&mut self, now: Instant, spacing: Duration, is_waited_for: bool) {
        let due = if self.is_backlogged && now.since(self.next_at) <= LATENESS_MAX {
            self.next_at
        } else {
            self.next_at.max(now)
        };
        self.next_at = due.after(spacing);
        self.is_backlogged = is_waited_for;
    }

    /// Lets the next packet be sent by this time at the latest.
    pub(crate) fn open_by(&mut self, latest: Instant) {
        self.next_at = self.next_at.min(latest);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lateness_is_made_up_for_and_idleness_is_not() {
        let ms = |ms: u64| Instant::from_ns(ms * 1_000_000);
        let spacing = Duration::from_ms(2);
        let mut pacer = Pacer::new();
        pacer.on_sent(ms(100), spacing, true);
        assert!(!pacer.is_open(ms(101)) && pacer.is_open(ms(102)));
        pacer.on_sent(ms(105), spacing, true);
        assert_eq!(pacer.next_at(), ms(104), "three late: one more at once");
        pacer.on_sent(ms(105), spacing, false);
        assert_eq!(pacer.next_at(), ms(106));
        pacer.on_sent(ms(112), spacing, true);
        assert_eq!(pacer.next_at(), ms(114), "there was nothing to send");
        pacer.on_sent(ms(200), spacing, true);
        assert_eq!(pacer.next_at(), ms(202), "too late to make up for");
        pacer.on_sent(ms(201), spacing, true);
        assert_eq!(pacer.next_at(), ms(204), "a fault that did not wait is still counted");
    }
}
