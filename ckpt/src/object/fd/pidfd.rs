//! Descriptors that refer to a process: see pidfd_open(2).

use super::Description;
use crate::calls::{Program, Word::Is};
use crate::error::{DecodeError, EncodeError};
use crate::freeze::Clocks;
use crate::id::Pid;
use crate::image::{Reader, Writer};

/// A pidfd for a process or a zombie of the tree.
#[derive(Debug, PartialEq, Eq)]
pub struct PidFd {
    /// `O_*`.
    pub flags: u32,
    /// The process.
    pub pid: Pid,
}

impl Description for PidFd {
    const IS_CREATED: bool = true;

    fn settings(&self) -> Option<(u32, Option<u64>)> {
        Some((self.flags, None))
    }

    fn encode(&self, out: &mut Writer) -> Result<(), EncodeError> {
        out.u32(self.flags)?;
        out.u32(self.pid.0)
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self { flags: reader.u32()?, pid: Pid(reader.u32()?) })
    }

    fn create(&self, calls: &mut Program, _fd: u32, _now: &Clocks) -> Result<(), EncodeError> {
        const PIDFD_OPEN: u64 = 434;
        calls.call(PIDFD_OPEN, &[Is(self.pid.0.into())])
    }
}
