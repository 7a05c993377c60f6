//! Round trip estimate and retransmission timeout, after RFC 6298.

use super::filter::{Extremum, WindowedFilter};
use crate::config::Config;
use crate::limits::RTO_DOUBLINGS_MAX;
use crate::time::{Duration, Instant};

/// How long a minimum RTT remains valid. It expires because the path may change.
const MIN_RTT_WINDOW: Duration = Duration::from_ms(10_000);

/// The round-trip time (RTT) estimate of a session. All classes share it, as they share the path.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Rtt {
    smoothed: Option<Duration>,
    variation: Duration,
    min_rtt: WindowedFilter,
    rto_initial: Duration,
    rto_min: Duration,
    rto_max: Duration,
    /// The longest time for which the peer is expected to delay an acknowledgement.
    ack_delay: Duration,
}

impl Rtt {
    pub(crate) const fn new(config: &Config) -> Self {
        Self {
            smoothed: None,
            variation: Duration::ZERO,
            min_rtt: WindowedFilter::new(Extremum::Min),
            rto_initial: config.rto_initial,
            rto_min: config.rto_min,
            rto_max: config.rto_max,
            ack_delay: config.ack_delay,
        }
    }

    pub(crate) const fn smoothed(&self) -> Option<Duration> {
        self.smoothed
    }

    /// The minimum RTT within `MIN_RTT_WINDOW`.
    pub(crate) fn min_rtt(&self) -> Option<Duration> {
        self.min_rtt.get()
    }

    /// Adds a sample, and returns it less the peer's reported acknowledgement delay, `held`. This
    /// correction never takes a sample below the minimum RTT.
    pub(crate) fn on_sample(&mut self, now: Instant, raw: Duration, held: Duration) -> Duration {
        let least = self.min_rtt.get().unwrap_or(raw);
        let sample = if raw > least { raw.minus(held).max(least) } else { raw };
        self.min_rtt.add(now, MIN_RTT_WINDOW, raw);
        match self.smoothed {
            None => {
                self.smoothed = Some(sample);
                self.variation = sample.over(2);
            }
            Some(smoothed) => {
                let error =
                    if sample > smoothed { sample.minus(smoothed) } else { smoothed.minus(sample) };
                self.variation = self.variation.times(3).plus(error).over(4);
                self.smoothed = Some(smoothed.times(7).plus(sample).over(8));
            }
        }
        sample
    }

    /// The retransmission timeout after `doublings` consecutive expiries.
    pub(crate) fn rto(&self, doublings: u32) -> Duration {
        let base = match self.smoothed {
            None => self.rto_initial,
            // The margin needs a floor, because the variation on a quiet path is almost zero.
            Some(smoothed) => {
                smoothed.plus(self.variation.times(4).max(self.rto_min)).plus(self.ack_delay)
            }
        };
        let factor = 1_u64 << doublings.min(RTO_DOUBLINGS_MAX);
        base.times(factor).min(self.rto_max)
    }

    /// The delay before a tail loss probe (RFC 8985, 7.2), capped at the retransmission timeout.
    pub(crate) fn probe_timeout(&self) -> Duration {
        let timeout = match self.smoothed {
            None => self.rto_initial,
            Some(smoothed) => smoothed.times(2).plus(self.ack_delay),
        };
        timeout.min(self.rto(0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::{Incarnation, Slot};

    #[test]
    fn follows_the_samples_and_stays_in_its_range() {
        let slot = Slot::new(1).expect("in range");
        let config = Config::new(slot, Incarnation([1; 16]), || 0);
        let mut rtt = Rtt::new(&config);
        let none = Duration::ZERO;
        assert_eq!(rtt.rto(0), config.rto_initial);
        rtt.on_sample(Instant::ZERO, Duration::from_ms(20), none);
        assert_eq!(rtt.rto(0), Duration::from_ms(20 + 40 + 1));
        assert_eq!(rtt.probe_timeout(), Duration::from_ms(41));
        assert_eq!(rtt.rto(1), Duration::from_ms(122));
        assert_eq!(rtt.rto(40), config.rto_max);
        for ms in 0..200 {
            rtt.on_sample(Instant::from_ns(ms * 1_000_000), Duration::from_us(100), none);
        }
        let smoothed = rtt.smoothed().expect("measured");
        assert!(smoothed < Duration::from_us(110));
        assert_eq!(rtt.rto(0), smoothed.plus(config.rto_min).plus(config.ack_delay));
        rtt.on_sample(Instant::ZERO, Duration::from_ns(u64::MAX), none);
        assert_eq!(rtt.rto(0), config.rto_max);
    }

    #[test]
    fn subtracts_the_ack_delay() {
        let slot = Slot::new(1).expect("in range");
        let mut rtt = Rtt::new(&Config::new(slot, Incarnation([1; 16]), || 0));
        let ms = Duration::from_ms;
        assert_eq!(rtt.on_sample(Instant::ZERO, ms(10), ms(9)), ms(10), "nothing to compare with");
        assert_eq!(rtt.on_sample(Instant::ZERO, ms(15), ms(2)), ms(13));
        assert_eq!(rtt.on_sample(Instant::ZERO, ms(15), ms(9)), ms(10), "never below the least");
        assert_eq!(rtt.on_sample(Instant::ZERO, ms(8), ms(8)), ms(8));
        assert_eq!(rtt.min_rtt(), Some(ms(8)));
    }
}
