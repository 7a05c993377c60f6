//! Congestion control: Copa (Arun and Balakrishnan, NSDI 2018) in integer arithmetic.
//!
//! The window moves towards a rate of `1 / (delta * queueing delay)` packets per second. The
//! queueing delay is the standing round-trip time (RTT) minus the minimum RTT.
//!
//! # States
//! - *Slow start* doubles the window each round trip until the rate exceeds the target. It restarts
//!   after a retransmission timeout.
//! - *Default mode* keeps about `1 / delta` packets queued, and drains the queue every few round
//!   trips. Isolated losses are ignored, because they need not indicate congestion.
//! - *Competitive mode* starts when the queue has not been nearly empty for five round trips, which
//!   suggests a buffer-filling flow. To avoid starvation, `1 / delta` then grows by one each round
//!   trip, and halves on loss. The mode ends when the queue drains.
//! - A *drain probe* briefly shrinks the window in competitive mode, to test whether this flow is
//!   filling the queue itself.
//!
//! After each acknowledgement, the window is clamped between five packets and `window_max`.
//!
//! # Differences from the paper
//! - Where hosts or the network aggregate packets, rates and queues are measured in aggregates
//!   instead of packets. Otherwise a host that handles packets `t` late would look like
//!   a queue of `t`, and limit the rate to two packets per `t`. The aggregate size is the
//!   byte-weighted average of the data acknowledged at one instant, less the normal effect of
//!   delayed acknowledgements, and at most one segmentation offload burst. An aggregate may also be
//!   sent at once. Compare `extra_acked` and `send_quantum` in BBR (draft-ietf-ccwg-bbr).
//! - Delays below `slack` are ignored, so that jitter on a fast network does not look like a queue.
//! - A round that loses more than an eighth of its data, and more than four packets, shrinks the
//!   window in either mode.
//! - The window does not grow while the sender is application-limited.

use super::filter::{Extremum, WindowedFilter};
use crate::config::Config;
use crate::limits::{ACK_EVERY, EXCHANGE_PACKETS};
use crate::time::{Duration, Instant};

/// The initial window in packets.
const PACKETS_INITIAL: u64 = 16;
/// The peer may delay its acknowledgement of an exchange, but not that of one more packet.
const PACKETS_MIN: u64 = 5;
const _: () = assert!(EXCHANGE_PACKETS == 4, "PACKETS_MIN has to be one more");
/// How long a minimum RTT remains valid. It expires because the path may change.
const MIN_RTT_WINDOW: Duration = Duration::from_ms(10_000);
/// A window with up to this many unused packets still counts as fully used.
const PACKETS_UNUSED: u64 = 8;
/// `1 / delta` in default mode.
const INVERSE_DELTA: u64 = 2;
const INVERSE_DELTA_MAX: u64 = 1 << 12;
const VELOCITY_MAX: u64 = 1 << 10;
/// The number of rounds without a nearly empty queue that starts competitive mode.
const ROUNDS_FULL: u32 = 5;
/// The length of a drain probe, and the initial and maximum intervals between probes, in rounds.
const PROBE_ROUNDS: u32 = 3;
const PROBE_INTERVAL_INITIAL: u32 = 16;
const PROBE_INTERVAL_MAX: u32 = 256;
/// Rounds in one direction before the velocity doubles.
const ROUNDS_STEADY: u32 = 3;
/// The maximum aggregate size: one segmentation offload burst.
const AGGREGATE_MAX: u64 = 1 << 16;
/// The number of congestion windows over which the aggregate size is averaged.
const AGGREGATE_WINDOWS: u64 = 4;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Direction {
    Up,
    Down,
}

/// The measurements from one acknowledgement.
#[derive(Debug, Clone, Copy)]
pub(crate) struct AckSample {
    pub(crate) acked_bytes: u64,
    pub(crate) lost_bytes: u64,
    /// The RTT of a large packet. Small packets are faster, and would understate the minimum RTT.
    pub(crate) sample: Option<Duration>,
    pub(crate) smoothed: Option<Duration>,
    pub(crate) is_round: bool,
    /// The bytes in flight before the acknowledgement.
    pub(crate) used_bytes: u64,
}

/// The congestion controller of one session.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Copa {
    packet_bytes: u64,
    window_max: u64,
    window: u64,
    slack: Duration,
    min_rtt: WindowedFilter,
    standing: WindowedFilter,
    max_rtt: WindowedFilter,
    in_slow_start: bool,
    inverse_delta: u64,
    /// The value of `inverse_delta` with which competitive mode resumes.
    inverse_delta_before: u64,
    velocity: u64,
    direction: Direction,
    steady_rounds: u32,
    window_at_round: u64,
    /// The number of rounds since the queue was last nearly empty.
    full_rounds: u32,
    was_empty: bool,
    has_lost: bool,
    round_acked: u64,
    round_lost: u64,
    /// The byte-weighted average aggregate size. `instant` accumulates the current aggregate.
    aggregate: u64,
    instant: (Instant, u64),
    /// The drain probe in progress, if any.
    drain_probe: Option<DrainProbe>,
    /// The rounds until the next drain probe. `probe_interval` is the current interval.
    probe_in: u32,
    probe_interval: u32,
}

#[derive(Debug, Clone, Copy)]
struct DrainProbe {
    window_before: u64,
    rounds: u32,
}

impl Copa {
    pub(crate) fn new(config: &Config, packet_bytes: u64, window_max: u64) -> Self {
        let window = packet_bytes.saturating_mul(PACKETS_INITIAL);
        Self {
            packet_bytes,
            window_max,
            window,
            slack: config.queue_slack,
            min_rtt: WindowedFilter::new(Extremum::Min),
            standing: WindowedFilter::new(Extremum::Min),
            max_rtt: WindowedFilter::new(Extremum::Max),
            in_slow_start: true,
            inverse_delta: INVERSE_DELTA,
            inverse_delta_before: INVERSE_DELTA,
            velocity: 1,
            direction: Direction::Up,
            steady_rounds: 0,
            window_at_round: window,
            full_rounds: 0,
            was_empty: false,
            has_lost: false,
            round_acked: 0,
            round_lost: 0,
            aggregate: 0,
            instant: (Instant::ZERO, 0),
            drain_probe: None,
            probe_in: PROBE_INTERVAL_INITIAL,
            probe_interval: PROBE_INTERVAL_INITIAL,
        }
    }

    /// The congestion window in bytes.
    pub(crate) const fn window(&self) -> u64 {
        self.window
    }

    /// Whether the controller is in competitive mode.
    pub(crate) const fn is_competing(&self) -> bool {
        self.full_rounds >= ROUNDS_FULL
    }

    /// The pacing interval after a packet of `bytes`.
    pub(crate) fn spacing(&self, bytes: u64) -> Duration {
        let Some(standing) = self.standing.get() else {
            return Duration::ZERO;
        };
        // Pace above one window per RTT, so that pacing smooths bursts but does not limit the rate.
        let rate =
            if self.in_slow_start { self.window.saturating_mul(2) } else { self.window / 4 * 5 };
        Duration::from_ns(scale(standing.as_ns(), bytes, rate))
    }

    /// How far ahead of the pacer a packet may be sent, so that a whole aggregate can be sent at
    /// once. It is zero without aggregation.
    pub(crate) fn pacing_allowance(&self) -> Duration {
        self.spacing(self.unit().saturating_sub(self.packet_bytes))
    }

    /// Updates the estimates and the window from an acknowledgement.
    pub(crate) fn on_ack(&mut self, now: Instant, ack: &AckSample) {
        self.round_acked = self.round_acked.saturating_add(ack.acked_bytes);
        self.on_lost(ack.lost_bytes);
        self.update_aggregate(now, ack.acked_bytes);
        if let (Some(sample), Some(smoothed)) = (ack.sample, ack.smoothed) {
            self.min_rtt.add(now, MIN_RTT_WINDOW, sample);
            self.standing.add(now, smoothed.over(2), sample);
            self.max_rtt.add(now, smoothed.times(4), sample);
        }
        if let (Some(standing), Some(min_rtt)) = (self.standing.get(), self.min_rtt.get()) {
            self.sample_queue(standing.minus(min_rtt), min_rtt);
            if self.drain_probe.is_none() {
                self.adjust_window(ack, standing, min_rtt);
            }
        }
        if ack.is_round {
            self.end_round();
        }
        self.clamp();
    }

    /// Records bytes that were declared lost.
    pub(crate) fn on_lost(&mut self, bytes: u64) {
        if bytes > 0 {
            self.has_lost = true;
            self.round_lost = self.round_lost.saturating_add(bytes);
        }
    }

    /// Restarts slow start from the minimum window after a retransmission timeout.
    pub(crate) fn on_timeout(&mut self) {
        self.window = self.packet_bytes.saturating_mul(PACKETS_MIN);
        self.in_slow_start = true;
        (self.inverse_delta, self.inverse_delta_before) = (INVERSE_DELTA, INVERSE_DELTA);
        self.velocity = 1;
        self.steady_rounds = 0;
        self.drain_probe = None;
        (self.round_acked, self.round_lost) = (0, 0);
    }

    /// The size that stands for a packet in Copa's formulas: one packet or one aggregate.
    fn unit(&self) -> u64 {
        let usual = self.packet_bytes.saturating_mul(u64::from(ACK_EVERY).saturating_sub(1));
        self.aggregate
            .saturating_sub(usual)
            .clamp(self.packet_bytes, AGGREGATE_MAX.max(self.packet_bytes))
    }

    fn update_aggregate(&mut self, now: Instant, acked: u64) {
        let (at, before) = self.instant;
        if at == now {
            self.instant.1 = before.saturating_add(acked);
            return;
        }
        self.instant = (now, acked);
        // Weight the finished aggregate by its share of `AGGREGATE_WINDOWS` windows.
        let whole = self.window.saturating_mul(AGGREGATE_WINDOWS).max(before);
        self.aggregate = if before > self.aggregate {
            self.aggregate.saturating_add(scale(
                before.saturating_sub(self.aggregate),
                before,
                whole,
            ))
        } else {
            self.aggregate.saturating_sub(scale(
                self.aggregate.saturating_sub(before),
                before,
                whole,
            ))
        };
    }

    fn sample_queue(&mut self, queueing: Duration, min_rtt: Duration) {
        let spread = self.max_rtt.get().unwrap_or(min_rtt).minus(min_rtt);
        // "Nearly empty" allows for the packets that this and one similar flow keep queued. With a
        // starved window that would excuse any queue, so the second share is capped by the RTT.
        let own = |packets: u64| {
            let kept = self.unit().saturating_mul(packets);
            Duration::from_ns(scale(kept, min_rtt.as_ns(), self.window))
        };
        let short = min_rtt.over(8).max(self.slack.times(10));
        let empty = own(2 * INVERSE_DELTA).min(own(INVERSE_DELTA).max(short));
        if queueing.minus(self.slack) <= empty.max(spread.over(10)) {
            self.was_empty = true;
        }
    }

    /// One step towards the target rate.
    fn adjust_window(&mut self, ack: &AckSample, standing: Duration, min_rtt: Duration) {
        let queueing = standing.minus(min_rtt).minus(self.slack);
        // window / standing <= packet / (delta * queueing), without divisions.
        let rate = u128::from(self.window).saturating_mul(u128::from(queueing.as_ns()));
        let target = u128::from(self.unit().saturating_mul(self.inverse_delta))
            .saturating_mul(u128::from(standing.as_ns()));
        let is_below = rate <= target;
        let reserve =
            self.packet_bytes.saturating_mul(PACKETS_UNUSED).max(self.window / 4).max(self.unit());
        if is_below && ack.used_bytes.saturating_add(reserve) < self.window {
            return;
        }
        if self.in_slow_start {
            if is_below {
                self.window = self.window.saturating_add(ack.acked_bytes);
                return;
            }
            // Leave slow start with the bandwidth-delay product. The excess is in the queue.
            self.in_slow_start = false;
            self.window = scale(self.window, min_rtt.as_ns(), standing.as_ns());
            self.window_at_round = self.window;
            return;
        }
        let step = self.step(ack.acked_bytes);
        self.window = if is_below {
            self.window.saturating_add(step)
        } else {
            self.window.saturating_sub(step)
        };
    }

    /// The window change: `velocity / (delta * window)` packets per acknowledged packet. Scaling by
    /// the aggregate size is capped at doubling the window per round, since more would overshoot.
    fn step(&self, acked: u64) -> u64 {
        let factor = self.velocity.saturating_mul(self.inverse_delta);
        let of = |unit: u64| scale(acked, factor.saturating_mul(unit), self.window);
        of(self.unit()).min(acked.max(of(self.packet_bytes)))
    }

    fn end_round(&mut self) {
        let was_competing = self.is_competing();
        self.full_rounds = if self.was_empty { 0 } else { self.full_rounds.saturating_add(1) };
        self.was_empty = false;
        match (was_competing, self.is_competing()) {
            (false, false) => (),
            (true, false) => self.leave_competition(),
            (false, true) => self.inverse_delta = self.inverse_delta_before,
            (true, true) if self.advance_drain_probe() => (),
            (true, true) if self.has_lost => {
                self.inverse_delta = (self.inverse_delta / 2).max(INVERSE_DELTA);
            }
            (true, true) => {
                self.inverse_delta = self.inverse_delta.saturating_add(1).min(INVERSE_DELTA_MAX);
            }
        }
        self.has_lost = false;
        let sent = self.round_acked.saturating_add(self.round_lost);
        if self.drain_probe.is_none()
            && self.round_lost.saturating_mul(8) > sent
            && self.round_lost > 4 * self.packet_bytes
        {
            self.window = self.window / 10 * 7;
            self.in_slow_start = false;
            self.velocity = 1;
        }
        (self.round_acked, self.round_lost) = (0, 0);
        if self.drain_probe.is_none() {
            self.update_velocity();
        }
    }

    /// Returns to default mode. If the queue drained without a drain probe, the competing flow may
    /// only have paused, so `inverse_delta` is saved for its return.
    fn leave_competition(&mut self) {
        let was_alone = self.drain_probe.take().is_some();
        self.inverse_delta_before = if was_alone { INVERSE_DELTA } else { self.inverse_delta };
        self.inverse_delta = INVERSE_DELTA;
        if was_alone {
            self.probe_interval = PROBE_INTERVAL_INITIAL;
        }
        self.probe_in = self.probe_interval;
    }

    /// Starts, continues or ends a drain probe, and returns whether one is in progress.
    ///
    /// Jitter can look like competition, after which this flow would keep the queue full by itself.
    /// A drain probe therefore holds the window below the bandwidth-delay product for a few rounds.
    /// If the queue then drains, there is no competitor.
    fn advance_drain_probe(&mut self) -> bool {
        if let Some(retreat) = &mut self.drain_probe {
            retreat.rounds = retreat.rounds.saturating_sub(1);
            if retreat.rounds > 0 {
                return true;
            }
            self.window = retreat.window_before;
            self.window_at_round = self.window;
            self.drain_probe = None;
            self.probe_interval = self.probe_interval.saturating_mul(2).min(PROBE_INTERVAL_MAX);
            self.probe_in = self.probe_interval;
            return false;
        }
        self.probe_in = self.probe_in.saturating_sub(1);
        let (Some(standing), Some(min_rtt)) = (self.standing.get(), self.min_rtt.get()) else {
            return false;
        };
        if self.probe_in > 0 {
            return false;
        }
        self.drain_probe = Some(DrainProbe { window_before: self.window, rounds: PROBE_ROUNDS });
        self.window = scale(self.window, min_rtt.as_ns(), standing.as_ns()) / 4 * 3;
        true
    }

    /// Doubles the velocity after some rounds in one direction.
    fn update_velocity(&mut self) {
        let direction =
            if self.window > self.window_at_round { Direction::Up } else { Direction::Down };
        self.window_at_round = self.window;
        if direction != self.direction || self.in_slow_start {
            self.direction = direction;
            self.velocity = 1;
            self.steady_rounds = 0;
            return;
        }
        self.steady_rounds = self.steady_rounds.saturating_add(1);
        if self.steady_rounds >= ROUNDS_STEADY {
            self.velocity = self.velocity.saturating_mul(2).min(VELOCITY_MAX);
        }
    }

    fn clamp(&mut self) {
        let window_min = self.packet_bytes.saturating_mul(PACKETS_MIN);
        self.window = self.window.clamp(window_min, self.window_max.max(window_min));
    }
}

/// `factor * part / whole`.
fn scale(factor: u64, part: u64, whole: u64) -> u64 {
    // This runs for every packet, and a 128-bit division is a slow library call.
    if let Some(product) = factor.checked_mul(part) {
        return product / whole.max(1);
    }
    let scaled = u128::from(factor).saturating_mul(u128::from(part)) / u128::from(whole.max(1));
    u64::try_from(scaled).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests;
