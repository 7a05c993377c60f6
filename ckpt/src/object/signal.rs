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

/// Signal state of a process as a whole.
#[derive(Debug, PartialEq, Eq)]
pub struct Signals {
    /// Dispositions of signals 1 to 64.
    pub actions: Vec<Action>,
    /// Pending signals, oldest first.
    pub pending: Vec<Pending>,
}

impl Record for Signals {
    const KIND: Kind = Kind::Signals;
    const VERSION: u16 = 2;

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
        encode_pending(&self.pending, out)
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
        Ok(Self { actions, pending: decode_pending(reader)? })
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
