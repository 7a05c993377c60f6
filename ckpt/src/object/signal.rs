//! Signal state: dispositions and what is pending.

use alloc::vec::Vec;

use crate::error::{DecodeError, EncodeError, Field};
use crate::image::{Kind, Reader, Record, Writer};
use crate::limits::{PENDING_MAX, SIGINFO_LEN, SIGNALS};

/// A signal's disposition, as `rt_sigaction` has it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Action {
    /// The handler's address, 0 for the default, 1 for ignoring.
    pub handler: u64,
    /// `SA_*`.
    pub flags: u64,
    /// The restorer's address.
    pub restorer: u64,
    /// Signals blocked while it runs.
    pub mask: u64,
}

/// The alternate signal stack.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct AltStack {
    /// Its address.
    pub address: u64,
    /// Its size.
    pub len: u64,
    /// `SS_*`.
    pub flags: u32,
}

/// A signal that was sent and not yet taken.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Pending {
    /// Its `siginfo_t`, which begins with the signal's number.
    pub info: [u8; SIGINFO_LEN],
}

impl Pending {
    /// The signal's number.
    pub fn signo(&self) -> i32 {
        self.info.first_chunk().map_or(0, |number| i32::from_le_bytes(*number))
    }
}

/// Whether a signal has stopped a process, and what its parent knows of that. The numbers are
/// those of the signal.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum GroupStop {
    /// It runs.
    #[default]
    None,
    /// It is stopping, and its parent has yet to be notified.
    Begun(u8),
    /// It is stopped, and `wait` has yet to report that.
    Notified(u8),
    /// It is stopped, and `wait` has reported that.
    Reported(u8),
    /// It has been continued, and its parent has yet to be notified.
    Continued,
}

impl GroupStop {
    /// The signal, if the process is stopped or stopping.
    pub fn signal(self) -> Option<u8> {
        match self {
            Self::Begun(signal) | Self::Notified(signal) | Self::Reported(signal) => Some(signal),
            Self::None | Self::Continued => None,
        }
    }

    /// The state of a process that the source had in this one, for a parent that has seen `seen`
    /// instead. The root of a tree has another parent on each node.
    #[must_use]
    pub fn after(self, seen: Self) -> Self {
        match (self.signal(), seen) {
            (Some(signal), Self::Reported(_)) => Self::Reported(signal),
            (Some(signal), _) => Self::Begun(signal),
            (None, Self::None | Self::Begun(_)) => Self::None,
            (None, _) => Self::Continued,
        }
    }

    fn encode(self) -> [u8; 2] {
        match self {
            Self::None => [0, 0],
            Self::Begun(signal) => [1, signal],
            Self::Notified(signal) => [2, signal],
            Self::Reported(signal) => [3, signal],
            Self::Continued => [4, 0],
        }
    }

    fn decode(bytes: [u8; 2]) -> Result<Self, DecodeError> {
        Ok(match bytes {
            [0, 0] => Self::None,
            [1, signal @ 19..=22] => Self::Begun(signal),
            [2, signal @ 19..=22] => Self::Notified(signal),
            [3, signal @ 19..=22] => Self::Reported(signal),
            [4, 0] => Self::Continued,
            _ => return Err(DecodeError::Bound(Field::Signal)),
        })
    }
}

/// Signal state of a process as a whole.
#[derive(Debug, PartialEq, Eq)]
pub struct Signals {
    /// Dispositions of signals 1 to 64.
    pub actions: Vec<Action>,
    /// Pending signals, oldest first.
    pub pending: Vec<Pending>,
    /// Whether it is stopped.
    pub stop: GroupStop,
}

impl Record for Signals {
    const KIND: Kind = Kind::Signals;
    const VERSION: u16 = 3;

    fn check(&self) -> Result<(), Field> {
        if self.actions.len() == SIGNALS {
            Ok(())
        } else {
            Err(Field::Signal)
        }
    }

    fn encode(&self, out: &mut Writer) -> Result<(), EncodeError> {
        out.list(&self.actions, SIGNALS, Field::Signal, |action, out| {
            let words = [action.handler, action.flags, action.restorer, action.mask];
            words.into_iter().try_for_each(|word| out.u64(word))
        })?;
        encode_pending(&self.pending, out)?;
        out.raw(&self.stop.encode())
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let actions = reader.list(SIGNALS, 32, Field::Signal, |reader| {
            Ok(Action {
                handler: reader.u64()?,
                flags: reader.u64()?,
                restorer: reader.u64()?,
                mask: reader.u64()?,
            })
        })?;
        Ok(Self {
            actions,
            pending: decode_pending(reader)?,
            stop: GroupStop::decode(reader.array()?)?,
        })
    }
}

pub(super) fn encode_pending(all: &[Pending], out: &mut Writer) -> Result<(), EncodeError> {
    out.list(all, PENDING_MAX, Field::Pending, |pending, out| {
        check_signo(pending.signo()).map_err(EncodeError::Bound)?;
        out.raw(&pending.info)
    })
}

pub(super) fn decode_pending(reader: &mut Reader<'_>) -> Result<Vec<Pending>, DecodeError> {
    reader.list(PENDING_MAX, SIGINFO_LEN, Field::Pending, |reader| {
        let pending = Pending { info: reader.array()? };
        check_signo(pending.signo()).map_err(DecodeError::Bound)?;
        Ok(pending)
    })
}

fn check_signo(signo: i32) -> Result<(), Field> {
    const SIGKILL: i32 = 9;
    const SIGSTOP: i32 = 19;
    match signo {
        SIGKILL | SIGSTOP => Err(Field::Signal),
        1..=64 => Ok(()),
        _ => Err(Field::Signal),
    }
}
