//! Gives a job its home's monotonic and boot clocks on every node, using a time namespace.

use anyhow::{bail, Context, Result};
use nix::sched::{unshare, CloneFlags};
use nix::time::{clock_gettime, ClockId};
use serde::{Deserialize, Serialize};
use std::fmt::Display;
use std::time::{Duration, Instant};

const SECOND_NS: i64 = 1_000_000_000;
/// The most samples of the home's clocks. Sampling ends early at a round trip of up to `QUICK_NS`,
/// and the fastest sample is used.
const ASKS_MAX: usize = 4;
const QUICK_NS: i64 = 1_000_000;

/// Readings of `CLOCK_MONOTONIC` and `CLOCK_BOOTTIME`, or offsets between two nodes' readings.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Clocks {
    pub(crate) monotonic_ns: i64,
    pub(crate) boottime_ns: i64,
}

impl Clocks {
    pub(crate) fn now() -> Self {
        let read = |id| clock_gettime(id).map_or(0, |it| it.tv_sec() * SECOND_NS + it.tv_nsec());
        Self {
            monotonic_ns: read(ClockId::CLOCK_MONOTONIC),
            boottime_ns: read(ClockId::CLOCK_BOOTTIME),
        }
    }

    /// The clocks as a process reads them in its time namespace.
    pub(crate) fn of_process(pid: i32) -> Result<Self> {
        let text = std::fs::read_to_string(format!("/proc/{pid}/timens_offsets"))?;
        let (lead, now) =
            (Self::from_offsets(&text).context("invalid clock offsets")?, Self::now());
        Ok(Self {
            monotonic_ns: now.monotonic_ns + lead.monotonic_ns,
            boottime_ns: now.boottime_ns + lead.boottime_ns,
        })
    }

    /// The offsets with which a job's clocks have these readings now.
    pub(crate) fn lead_to(monotonic_ns: i64, boottime_ns: i64) -> Self {
        let now = Self::now();
        Self { monotonic_ns, boottime_ns }.ahead_of(now, now)
    }

    fn from_offsets(text: &str) -> Option<Self> {
        let offset = |clock: &str| {
            let line = text.lines().find_map(|line| line.strip_prefix(clock))?;
            let mut numbers = line.split_whitespace().map(|word| word.parse::<i64>().ok());
            Some(numbers.next()?? * SECOND_NS + numbers.next()??)
        };
        Some(Self { monotonic_ns: offset("monotonic")?, boottime_ns: offset("boottime")? })
    }

    /// The offsets of these readings from our clocks, assuming that they were taken midway between
    /// `asked` and `heard`.
    fn ahead_of(self, asked: Self, heard: Self) -> Self {
        Self {
            monotonic_ns: self.monotonic_ns - asked.monotonic_ns.midpoint(heard.monotonic_ns),
            boottime_ns: self.boottime_ns - asked.boottime_ns.midpoint(heard.boottime_ns),
        }
    }

    /// When these past readings were taken on a node whose clocks are `lead` ahead of ours.
    pub(crate) fn to_instant(self, lead: Self) -> Instant {
        let (now, ours) = (Instant::now(), Self::now());
        let age_ns = ours.monotonic_ns + lead.monotonic_ns - self.monotonic_ns;
        now.checked_sub(Duration::from_nanos(age_ns.try_into().unwrap_or(0))).unwrap_or(now)
    }

    fn as_offsets(self) -> String {
        let line = |name, ns: i64| {
            format!("{name} {} {}\n", ns.div_euclid(SECOND_NS), ns.rem_euclid(SECOND_NS))
        };
        line("monotonic", self.monotonic_ns) + &line("boottime", self.boottime_ns)
    }

    /// Creates a time namespace with these offsets for the caller's future children.
    pub(crate) fn give_to_children(self) -> Result<()> {
        unshare(CloneFlags::from_bits_retain(libc::CLONE_NEWTIME))
            .context("cannot create a time namespace (the kernel needs CONFIG_TIME_NS)")?;
        std::fs::write("/proc/self/timens_offsets", self.as_offsets())
            .context("cannot set the job's clock offsets")
    }
}

/// How far the clocks of a job's home are ahead of ours. `read` fetches them.
pub(crate) fn lead_of<E: Display>(read: impl Fn() -> Result<Clocks, E>) -> Result<Clocks> {
    let ask = || {
        let asked = Clocks::now();
        match (read(), Clocks::now()) {
            (Ok(theirs), heard) => {
                Ok((heard.monotonic_ns - asked.monotonic_ns, theirs.ahead_of(asked, heard)))
            }
            (Err(error), _) => bail!("cannot read the clocks of the job's home: {error}"),
        }
    };
    let mut best = ask()?;
    for _ in 1..ASKS_MAX {
        if best.0 > QUICK_NS {
            best = std::cmp::min_by_key(best, ask()?, |(took_ns, _)| *took_ns);
        }
    }
    Ok(best.1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_home_that_was_started_later_is_behind() {
        let at = |a_ms: i64, b_ms: i64| Clocks {
            monotonic_ns: a_ms * 1_000_000,
            boottime_ns: b_ms * 1_000_000,
        };
        let lead = at(1000, 20_000).ahead_of(at(9200, 9200), at(9300, 9300));
        assert_eq!(lead.as_offsets(), "monotonic -9 750000000\nboottime 10 750000000\n");
    }
}
