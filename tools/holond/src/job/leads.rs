//! Remembers for a moment how far the clocks of other homes are ahead of this node's.
//!
//! A measurement takes up to four round trips, and a sweep would repeat it for each of its jobs.

use crate::host::clock::Clocks;
use anyhow::Result;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::time::Duration;

/// How long a measurement is used, at timescale 1. Clocks drift by less than a round trip in this
/// time.
pub(super) const VALID_TIME: Duration = Duration::from_secs(2);

/// A home's slot and the life of its daemon, which tells one boot from the next.
pub(super) type Home = (u32, u64);

/// For each home, when the measurement began, and its result.
#[derive(Default)]
pub(super) struct Leads(Mutex<BTreeMap<Home, (Clocks, Clocks)>>);

impl Leads {
    /// The lead of a home, which is measured unless that was done less than `valid` ago.
    pub(super) fn of(
        &self,
        home: Home,
        valid: Duration,
        measure: impl FnOnce() -> Result<Clocks>,
    ) -> Result<Clocks> {
        let now = Clocks::now();
        let mut known = self.0.lock();
        known.retain(|_, (at, _)| {
            i128::from(now.boottime_ns - at.boottime_ns) < valid.as_nanos().cast_signed()
        });
        if let Some((_, lead)) = known.get(&home) {
            return Ok(*lead);
        }
        drop(known);
        measure().inspect(|lead| _ = self.0.lock().insert(home, (now, *lead)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lead_is_reused_only_for_its_boot_and_while_it_is_fresh() {
        let (leads, hour) = (Leads::default(), Duration::from_secs(3600));
        let of = |life, valid, ns| {
            let measure = || Ok(Clocks { monotonic_ns: ns, boottime_ns: ns });
            leads.of((0, life), valid, measure).expect("measured").monotonic_ns
        };
        assert_eq!([of(0, hour, 1), of(0, hour, 2), of(1, hour, 3)], [1, 1, 3]);
        assert_eq!(of(0, Duration::ZERO, 4), 4);
    }
}
