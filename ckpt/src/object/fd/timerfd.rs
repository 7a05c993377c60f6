//! timerfd_create(2).
//!
//! The image has the time of the first expiration that the program has not read. The number of
//! unread expirations follows from that on any node, including those that fall into the move.

use super::{fdinfo, Description};
use crate::calls::{Program, Word::Is};
use crate::error::{DecodeError, EncodeError};
use crate::freeze::Clocks;
use crate::image::{Reader, Writer};
use crate::object::timer::Setting;

const CLOCK_REALTIME: u32 = 0;
const CLOCK_MONOTONIC: u32 = 1;
const CLOCK_BOOTTIME: u32 = 7;
const TFD_TIMER_ABSTIME: u32 = 1;
const TFD_TIMER_CANCEL_ON_SET: u32 = 2;
/// An expiration that is older than this may precede the target's boot, so it cannot be set there.
const RECENT_NS: u64 = 1_000_000_000;

/// What `fdinfo` shows of a timerfd.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Status {
    /// The clock that it was created with.
    pub clock: u32,
    /// The flags of the last `timerfd_settime`.
    pub set_flags: u32,
    /// The expirations that the kernel has counted since the last read.
    pub ticks: u64,
    /// The time until it expires; 0 if it is not running.
    pub remaining_ns: u64,
    /// Its period, or 0.
    pub interval_ns: u64,
}

impl Status {
    /// Reads the text. `None` also for an alarm clock, which wakes one particular machine.
    pub fn parse(text: &str) -> Option<Self> {
        let clock = fdinfo::small(text, "clockid", 10)?;
        [CLOCK_REALTIME, CLOCK_MONOTONIC, CLOCK_BOOTTIME].contains(&clock).then_some(())?;
        Some(Self {
            clock,
            set_flags: fdinfo::small(text, "settime flags", 8)?,
            ticks: fdinfo::number(text, "ticks", 10)?,
            remaining_ns: fdinfo::time_ns(text, "it_value")?,
            interval_ns: fdinfo::time_ns(text, "it_interval")?,
        })
    }

    /// The clock that its expiry is measured on.
    pub fn expiry_clock(&self) -> u32 {
        expiry_clock(self.clock, self.set_flags)
    }

    /// The timer, given the expiry of its kernel timer on [`Self::expiry_clock`].
    ///
    /// The kernel leaves an expired timer stopped until the program reads it, and has then counted
    /// that expiry too. `None` if the count may not come from expirations: under
    /// `TFD_TIMER_CANCEL_ON_SET`, setting the clock increments it as well.
    pub fn with_expiry(&self, expiry_ns: u64, flags: u32) -> Option<TimerFd> {
        const CANCELS: u32 = TFD_TIMER_ABSTIME | TFD_TIMER_CANCEL_ON_SET;
        if self.clock == CLOCK_REALTIME && self.set_flags & CANCELS == CANCELS && self.ticks > 0 {
            return None;
        }
        let earlier = self.ticks.saturating_sub((self.remaining_ns == 0).into());
        let first_ns = match (self.remaining_ns, self.ticks) {
            (0, 0) => 0,
            _ if earlier > 0 && self.interval_ns == 0 => return None,
            _ => expiry_ns.checked_sub(earlier.checked_mul(self.interval_ns)?)?.max(1),
        };
        let Self { clock, set_flags, interval_ns, .. } = *self;
        Some(TimerFd { flags, clock, set_flags, first_ns, interval_ns })
    }
}

/// A relative timeout is not affected when the time of day is set.
fn expiry_clock(clock: u32, set_flags: u32) -> u32 {
    match (clock, set_flags & TFD_TIMER_ABSTIME) {
        (CLOCK_REALTIME, 0) => CLOCK_MONOTONIC,
        _ => clock,
    }
}

/// A timerfd.
#[derive(Debug, PartialEq, Eq)]
pub struct TimerFd {
    /// `O_*`.
    pub flags: u32,
    /// The clock that it was created with.
    pub clock: u32,
    /// The flags of the last `timerfd_settime`.
    pub set_flags: u32,
    /// The first unread expiration, by the job's clocks; 0 if there will be none.
    pub first_ns: u64,
    /// Its period, or 0.
    pub interval_ns: u64,
}

impl TimerFd {
    /// The flags and the value to set it with, and the count of expirations to give it afterwards,
    /// if that is not 0.
    fn plan(&self, now: &Clocks) -> (u32, u64, u64) {
        let clock = expiry_clock(self.clock, self.set_flags);
        let now_ns = match clock {
            CLOCK_REALTIME => now.realtime_ns,
            CLOCK_BOOTTIME => now.boottime_ns,
            _ => now.monotonic_ns,
        };
        let is_relative = clock != self.clock;
        let (expiry_ns, ticks) = match now_ns.checked_sub(self.first_ns) {
            _ if self.first_ns == 0 => return (self.set_flags, 0, 0),
            Some(overdue) if self.interval_ns > 0 => {
                let (due, since_last) =
                    (overdue / self.interval_ns + 1, overdue % self.interval_ns);
                // A timer that is set to its last expiration stops at once, so setting its count
                // cannot overwrite a further one.
                match since_last < RECENT_NS && !is_relative {
                    true => (now_ns - since_last, due),
                    false => ((now_ns - since_last).saturating_add(self.interval_ns), due),
                }
            }
            _ => (self.first_ns, 0),
        };
        match is_relative {
            true => (self.set_flags, expiry_ns.saturating_sub(now_ns).max(1), ticks),
            false => (self.set_flags | TFD_TIMER_ABSTIME, expiry_ns, ticks),
        }
    }
}

impl Description for TimerFd {
    const IS_CREATED: bool = true;

    fn settings(&self) -> Option<(u32, Option<u64>)> {
        Some((self.flags, None))
    }

    fn encode(&self, out: &mut Writer) -> Result<(), EncodeError> {
        [self.flags, self.clock, self.set_flags].into_iter().try_for_each(|word| out.u32(word))?;
        out.u64(self.first_ns)?;
        out.u64(self.interval_ns)
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self {
            flags: reader.u32()?,
            clock: reader.u32()?,
            set_flags: reader.u32()?,
            first_ns: reader.u64()?,
            interval_ns: reader.u64()?,
        })
    }

    fn create(&self, calls: &mut Program, fd: u32, now: &Clocks) -> Result<(), EncodeError> {
        const IOCTL: u64 = 16;
        const TIMERFD_CREATE: u64 = 283;
        const TIMERFD_SETTIME: u64 = 286;
        const TFD_IOC_SET_TICKS: u64 = 0x4008_5400;
        let (fd, (flags, value_ns, ticks)) = (Is(fd.into()), self.plan(now));
        calls.call(TIMERFD_CREATE, &[Is(self.clock.into())])?;
        let setting = calls.setting(Setting { value_ns, interval_ns: self.interval_ns }, 1)?;
        calls.call(TIMERFD_SETTIME, &[fd, Is(flags.into()), setting])?;
        if ticks == 0 {
            return Ok(());
        }
        let ticks = calls.words(&[Is(ticks)])?;
        calls.call(IOCTL, &[fd, Is(TFD_IOC_SET_TICKS), ticks])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: u64 = 1_000_000;
    const S: u64 = 1000 * MS;

    fn status(ticks: u64, remaining_ns: u64, interval_ns: u64) -> Status {
        Status { clock: CLOCK_MONOTONIC, set_flags: 0, ticks, remaining_ns, interval_ns }
    }

    #[test]
    fn fdinfo_is_read() {
        let text =
            "clockid: 1\nticks: 2\nsettime flags: 00\nit_value: (3, 4)\nit_interval: (0, 5)\n";
        assert_eq!(Status::parse(text), Some(status(2, 3 * S + 4, 5)));
        assert_eq!(Status::parse(&text.replace("clockid: 1", "clockid: 9")), None, "an alarm");
    }

    #[test]
    fn the_first_unread_expiration_is_found() {
        let first = |it: Status| it.with_expiry(100 * S, 0).map(|timer| timer.first_ns);
        assert_eq!(first(status(0, 0, S)), Some(0), "disarmed");
        assert_eq!(first(status(0, MS, 0)), Some(100 * S));
        assert_eq!(first(status(1, 0, 0)), Some(100 * S));
        assert_eq!(first(status(3, 0, S)), Some(98 * S), "stopped at its third expiration");
        assert_eq!(first(status(3, MS, S)), Some(97 * S), "restarted by timerfd_gettime");
        assert_eq!(first(status(1, MS, 0)), None, "a count that was set");
        let cancels = |it| Status { clock: CLOCK_REALTIME, set_flags: 3, ..it };
        assert_eq!(first(cancels(status(0, MS, S))), Some(100 * S));
        assert_eq!(first(cancels(status(1, MS, S))), None, "the clock may have been set");
        assert_eq!(first(cancels(status(1, 0, 0))), None);
    }

    #[test]
    fn a_periodic_timer_keeps_its_phase_and_its_count() {
        let now = Clocks { monotonic_ns: 100 * S, boottime_ns: 0, realtime_ns: 5000 * S };
        let plan = |clock, first_ns, interval_ns| {
            TimerFd { flags: 0, clock, set_flags: 0, first_ns, interval_ns }.plan(&now)
        };
        assert_eq!(plan(CLOCK_MONOTONIC, 0, S), (0, 0, 0));
        assert_eq!(plan(CLOCK_MONOTONIC, 101 * S, S), (1, 101 * S, 0));
        assert_eq!(plan(CLOCK_MONOTONIC, 90 * S, 0), (1, 90 * S, 0));
        assert_eq!(plan(CLOCK_MONOTONIC, 97 * S - MS, S), (1, 100 * S - MS, 4));
        assert_eq!(plan(CLOCK_MONOTONIC, 10 * S, 60 * S), (1, 130 * S, 2));
        assert_eq!(plan(CLOCK_REALTIME, 97 * S - MS, S), (0, S - MS, 4));
        assert_eq!(plan(CLOCK_REALTIME, 90 * S, 0), (0, 1, 0));
    }
}
