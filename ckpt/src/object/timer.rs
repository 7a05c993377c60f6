//! POSIX and interval timers. A timer whose signal is pending is recorded as overdue, so that the
//! target's kernel sends the signal and counts the overruns.

use alloc::vec::Vec;

use super::creds::flag;
use crate::error::{DecodeError, EncodeError, Field};
use crate::image::{Kind, Reader, Record, Writer};
use crate::limits::TIMERS_MAX;

/// When a timer expires.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Setting {
    /// The next expiry, or 0 if it is not armed.
    pub value_ns: u64,
    /// The period, or 0 for a one-shot timer.
    pub interval_ns: u64,
}

impl Setting {
    fn encode(&self, out: &mut Writer) -> Result<(), EncodeError> {
        out.u64(self.value_ns)?;
        out.u64(self.interval_ns)
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self { value_ns: reader.u64()?, interval_ns: reader.u64()? })
    }
}

/// A timer of `timer_create(2)`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Timer {
    /// Its number.
    pub id: u32,
    /// Its clock.
    pub clock: i32,
    /// `SIGEV_*`.
    pub notify: u32,
    /// Its signal.
    pub signo: u32,
    /// `sigev_value`.
    pub value: u64,
    /// The target thread for `SIGEV_THREAD_ID`.
    pub thread: u32,
    /// The result of `timer_getoverrun`.
    pub overruns: u32,
    /// It is a relative `CLOCK_REALTIME` timer, so its expiry is on the monotonic clock.
    pub is_relative: bool,
    /// Its absolute expiry and its period.
    pub setting: Setting,
}

/// All timers of a process.
#[derive(Debug, PartialEq, Eq, Default)]
pub struct Timers {
    /// `ITIMER_REAL` as a reading of the monotonic clock; `ITIMER_VIRTUAL` and `ITIMER_PROF` as
    /// what is left.
    pub interval: [Setting; 3],
    /// POSIX timers.
    pub posix: Vec<Timer>,
}

impl Record for Timers {
    const KIND: Kind = Kind::Timers;
    const VERSION: u16 = 1;

    fn encode(&self, out: &mut Writer) -> Result<(), EncodeError> {
        self.interval.iter().try_for_each(|setting| setting.encode(out))?;
        out.list(&self.posix, TIMERS_MAX, Field::Timer, |timer, out| {
            out.u32(timer.id)?;
            out.i32(timer.clock)?;
            out.u32(timer.notify)?;
            out.u32(timer.signo)?;
            out.u64(timer.value)?;
            out.u32(timer.thread)?;
            out.u32(timer.overruns)?;
            out.u8(u8::from(timer.is_relative))?;
            timer.setting.encode(out)
        })
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let interval =
            [Setting::decode(reader)?, Setting::decode(reader)?, Setting::decode(reader)?];
        let posix = reader.list(TIMERS_MAX, 49, Field::Timer, |reader| {
            Ok(Timer {
                id: reader.u32()?,
                clock: reader.i32()?,
                notify: reader.u32()?,
                signo: reader.u32()?,
                value: reader.u64()?,
                thread: reader.u32()?,
                overruns: reader.u32()?,
                is_relative: flag(reader)?,
                setting: Setting::decode(reader)?,
            })
        })?;
        Ok(Self { interval, posix })
    }
}
