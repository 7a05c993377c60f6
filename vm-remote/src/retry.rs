//! Retransmission timers with exponential backoff.
//!
//! ```text
//!  poll ─> Send ─> poll ─> Wait(first) ─> Send ─> Wait(2 first) … Wait(longest) … ─> GiveUp
//! ```
//!
//! The first poll sends the request. The timeout then doubles after each transmission, up to a
//! limit, and no wait extends past the deadline. A partial reply resets both the backoff and the
//! deadline.

use netproto::{Duration, Instant};

use crate::limits::RETRY_DOUBLINGS_MAX;

/// The timeouts of a request, with the time scale already applied.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Policy {
    /// The timeout before the first retransmission.
    pub first: Duration,
    /// The maximum time between transmissions.
    pub longest: Duration,
    /// How long a request may go without any reply before it fails.
    pub give_up: Duration,
}

impl Policy {
    /// Multiplies all timeouts by `scale`, for a slower machine.
    #[must_use]
    pub const fn scaled(self, scale: u64) -> Self {
        Self {
            first: self.first.times(scale),
            longest: self.longest.times(scale),
            give_up: self.give_up.times(scale),
        }
    }
}

impl Default for Policy {
    /// Suits physical machines on a LAN, where a round trip takes well under a millisecond and a
    /// dead peer is detected long before the deadline.
    fn default() -> Self {
        Self {
            first: Duration::from_ms(20),
            longest: Duration::from_ms(250),
            give_up: Duration::from_ms(30_000),
        }
    }
}

/// A round-trip time estimator, with a smoothed mean and mean deviation.
///
/// Retransmitted requests are not sampled, because the reply could belong to any of their
/// transmissions (Karn's algorithm).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RttEstimator {
    mean_ns: u64,
    deviation_ns: u64,
    doublings: u32,
}

impl RttEstimator {
    /// Creates an estimator with no samples.
    #[must_use]
    pub const fn new() -> Self {
        Self { mean_ns: 0, deviation_ns: 0, doublings: 0 }
    }

    /// Adds a sample, and resets the backoff.
    pub fn sample(&mut self, rtt: Duration) {
        let rtt = rtt.as_ns();
        self.doublings = 0;
        if self.mean_ns == 0 {
            (self.mean_ns, self.deviation_ns) = (rtt, rtt / 2);
            return;
        }
        let error = rtt.abs_diff(self.mean_ns);
        self.deviation_ns = smooth(self.deviation_ns, error, 4);
        self.mean_ns = smooth(self.mean_ns, rtt, 8);
    }

    /// Records a reply to a retransmitted request. Either a packet was lost or the round trip now
    /// exceeds the timeout, so the timeout is doubled until the next valid sample.
    pub fn back_off(&mut self) {
        self.doublings = self.doublings.saturating_add(1).min(RETRY_DOUBLINGS_MAX);
    }

    /// Adapts the first timeout to the measured round trip. It never exceeds `policy.first`, and is
    /// at least a quarter of it, so that one late wake-up is not mistaken for a loss.
    #[must_use]
    pub fn tune(&self, policy: Policy) -> Policy {
        self.tune_above(policy, policy.first.over(4))
    }

    /// The policy for requests whose replies are large, and queue behind each other on a reliable
    /// link. Repeating such a request too early lengthens that queue, which makes the next one late
    /// as well. The wait therefore follows the measured time upwards, with a margin.
    #[must_use]
    pub fn for_bulk(&self, policy: Policy) -> Policy {
        let longest = policy.longest.times(8);
        let estimate = match self.mean_ns {
            0 => policy.longest,
            mean => {
                Duration::from_ns(mean.saturating_add(self.deviation_ns.saturating_mul(4))).times(2)
            }
        };
        let first = estimate.max(policy.first).times(1 << self.doublings).min(longest);
        Policy { first, longest: first.max(policy.longest), ..policy }
    }

    /// Like [`Self::tune`], but with `min` as the lower bound.
    #[must_use]
    pub fn tune_above(&self, policy: Policy, min: Duration) -> Policy {
        if self.mean_ns == 0 {
            return policy;
        }
        let estimate = self.mean_ns.saturating_add(self.deviation_ns.saturating_mul(4));
        let first = Duration::from_ns(estimate).max(min).times(1 << self.doublings);
        Policy { first: first.min(policy.first), ..policy }
    }
}

fn smooth(old: u64, new: u64, parts: u64) -> u64 {
    let kept = old.saturating_sub(old.checked_div(parts).unwrap_or(0));
    kept.saturating_add(new.checked_div(parts).unwrap_or(0))
}

/// The caller's next action.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    /// Send or retransmit the request.
    Send,
    /// Poll again after this time.
    Wait(Duration),
    /// Fail the request, because its deadline has passed.
    GiveUp,
}

/// The retransmission timer of one request.
#[derive(Debug, Clone, Copy)]
pub struct Retry {
    policy: Policy,
    since: Instant,
    next: Instant,
    transmissions: u32,
}

impl Retry {
    /// Creates a timer whose first transmission is due at `now`.
    #[must_use]
    pub const fn new(policy: Policy, now: Instant) -> Self {
        Self { policy, since: now, next: now, transmissions: 0 }
    }

    /// Returns the next action. [`Step::Send`] counts as a transmission, so the caller must send.
    pub fn poll(&mut self, now: Instant) -> Step {
        if now.since(self.since) >= self.policy.give_up {
            return Step::GiveUp;
        }
        if now < self.next {
            let until_end = self.since.after(self.policy.give_up).since(now);
            let until_next = self.next.since(now);
            return Step::Wait(until_next.min(until_end));
        }
        let doublings = self.transmissions.min(RETRY_DOUBLINGS_MAX);
        let pause = self.policy.first.times(1 << doublings).min(self.policy.longest);
        self.transmissions = self.transmissions.saturating_add(1);
        self.next = now.after(pause);
        Step::Send
    }

    /// Resets the backoff and the deadline after a partial reply.
    pub fn progress(&mut self, now: Instant) {
        self.since = now;
        self.transmissions = 1;
        self.next = now.after(self.policy.first);
    }

    /// Makes a retransmission due now. This is for when a later request has completed, which
    /// suggests that the rest of this one was lost.
    pub fn expire(&mut self, now: Instant) {
        self.next = self.next.min(now);
    }

    /// The time of the last partial reply, or else the start of the request.
    #[must_use]
    pub const fn since(&self) -> Instant {
        self.since
    }

    /// The deadline, unless another partial reply extends it.
    #[must_use]
    pub const fn deadline(&self) -> Instant {
        self.since.after(self.policy.give_up)
    }

    /// The number of transmissions. A partial reply resets it to one.
    #[must_use]
    pub const fn transmissions(&self) -> u32 {
        self.transmissions
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(ms: u64) -> Instant {
        Instant::ZERO.after(Duration::from_ms(ms))
    }

    fn policy() -> Policy {
        Policy {
            first: Duration::from_ms(10),
            longest: Duration::from_ms(30),
            give_up: Duration::from_ms(100),
        }
    }

    #[test]
    fn a_bulk_request_waits_longer_than_its_replies_take() {
        for ms in [1, 40, 900] {
            let (mut estimator, rtt) = (RttEstimator::new(), Duration::from_ms(ms));
            (0..20).for_each(|_| estimator.sample(rtt));
            let Policy { first, longest, .. } = estimator.for_bulk(Policy::default());
            assert!(rtt < first && first <= longest, "{ms} ms");
            assert!(first <= rtt.times(3).max(Policy::default().first), "{ms} ms");
        }
    }

    #[test]
    fn the_timeout_doubles_up_to_its_limit_until_the_deadline() {
        let mut retry = Retry::new(policy(), ms(0));
        assert_eq!(retry.deadline(), ms(100));
        assert_eq!(retry.poll(ms(0)), Step::Send);
        assert_eq!(retry.poll(ms(0)), Step::Wait(Duration::from_ms(10)));
        assert_eq!(retry.poll(ms(10)), Step::Send);
        assert_eq!(retry.poll(ms(10)), Step::Wait(Duration::from_ms(20)));
        assert_eq!(retry.poll(ms(30)), Step::Send);
        assert_eq!(retry.poll(ms(30)), Step::Wait(Duration::from_ms(30)), "longest");
        assert_eq!(retry.poll(ms(90)), Step::Send);
        assert_eq!(retry.poll(ms(90)), Step::Wait(Duration::from_ms(10)), "not past the end");
        assert_eq!(retry.poll(ms(100)), Step::GiveUp);
    }

    #[test]
    fn a_partial_reply_resets_the_timer() {
        let mut retry = Retry::new(policy(), ms(0));
        assert_eq!(retry.poll(ms(0)), Step::Send);
        assert_eq!(retry.poll(ms(95)), Step::Send);
        retry.progress(ms(99));
        assert_eq!(retry.poll(ms(100)), Step::Wait(Duration::from_ms(9)));
        assert_eq!(retry.poll(ms(109)), Step::Send);
        assert_eq!(retry.poll(ms(199)), Step::GiveUp);
    }

    #[test]
    fn a_likely_loss_is_retransmitted_at_once() {
        let mut retry = Retry::new(policy(), ms(0));
        assert_eq!(retry.poll(ms(0)), Step::Send);
        retry.expire(ms(1));
        assert_eq!(retry.poll(ms(1)), Step::Send);
        assert_eq!(retry.poll(ms(1)), Step::Wait(Duration::from_ms(20)));
    }

    #[test]
    fn the_first_wait_follows_the_round_trip() {
        let mut estimator = RttEstimator::new();
        assert_eq!(estimator.tune(policy()), policy(), "no samples");
        for _ in 0..100 {
            estimator.sample(Duration::from_us(4000));
        }
        let first = estimator.tune(policy()).first;
        assert!(first >= Duration::from_us(4000) && first < Duration::from_us(5000), "{first:?}");
        for _ in 0..100 {
            estimator.sample(Duration::from_us(10));
        }
        assert_eq!(estimator.tune(policy()).first, Duration::from_us(2500), "not below the floor");
        estimator.sample(Duration::from_ms(10_000));
        assert_eq!(estimator.tune(policy()).first, policy().first, "capped by the policy");
    }

    #[test]
    fn backoff_lasts_until_the_next_valid_sample() {
        let mut estimator = RttEstimator::new();
        estimator.back_off();
        assert_eq!(estimator.tune(policy()), policy(), "no samples");
        let min = Duration::from_us(500);
        for _ in 0..100 {
            estimator.sample(Duration::from_us(10));
        }
        assert_eq!(estimator.tune_above(policy(), min).first, min);
        estimator.back_off();
        estimator.back_off();
        assert_eq!(estimator.tune_above(policy(), min).first, Duration::from_ms(2));
        (0..2).for_each(|_| estimator.back_off());
        assert_eq!(estimator.tune_above(policy(), min).first, Duration::from_ms(8));
        (0..40).for_each(|_| estimator.back_off());
        let twice = min.times(2);
        assert_eq!(
            estimator.tune_above(policy(), twice).first,
            policy().first,
            "capped by the policy"
        );
        estimator.sample(Duration::from_us(10));
        assert_eq!(estimator.tune_above(policy(), min).first, min);
    }

    #[test]
    fn a_clock_that_steps_back_only_waits() {
        let mut retry = Retry::new(policy(), ms(50));
        assert_eq!(retry.poll(ms(50)), Step::Send);
        assert!(matches!(retry.poll(ms(0)), Step::Wait(_)));
    }

    #[test]
    fn scaling_multiplies_the_timeouts() {
        let slow = policy().scaled(3);
        assert_eq!(slow.first, Duration::from_ms(30));
        assert_eq!(slow.give_up, Duration::from_ms(300));
    }
}
