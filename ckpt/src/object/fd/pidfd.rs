//! Descriptors that refer to a process: see pidfd_open(2).

use super::{Description, Earlier};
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

/// A pidfd for a process that has been reaped. It needs cluster version 9.
#[derive(Debug, PartialEq, Eq)]
pub struct Reaped {
    /// `O_*`.
    pub flags: u32,
    /// The wait status, which `PIDFD_GET_INFO` still reports.
    pub status: u16,
}

impl Description for Reaped {
    const IS_CREATED: bool = true;

    fn settings(&self) -> Option<(u32, Option<u64>)> {
        Some((self.flags, None))
    }

    fn encode(&self, out: &mut Writer) -> Result<(), EncodeError> {
        out.u32(self.flags)?;
        out.u16(self.status)
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self { flags: reader.u32()?, status: reader.u16()? })
    }

    /// Creates and reaps a child, which sends no `SIGCHLD`. It reports to the module as a new
    /// thread does, and the module has it exit with the status.
    fn create(&self, calls: &mut Program, fd: u32, _now: &Clocks) -> Result<(), EncodeError> {
        const WAITID: u64 = 247;
        const CLONE3: u64 = 435;
        /// `CLONE_VM`, `FILES`, `PIDFD` and `VFORK`.
        const FLAGS: u64 = 0x5500;
        const ARGS_LEN: u64 = 64;
        const P_PIDFD: u64 = 3;
        /// `WEXITED` and `__WALL`.
        const OPTIONS: u64 = 0x4000_0004;
        let mut args = [Is(0); 8];
        (args[0], args[1]) = (Is(FLAGS), calls.words(&[Is(0)])?);
        let args = calls.words(&args)?;
        calls.call(CLONE3, &[args, Is(ARGS_LEN)])?;
        calls.call(WAITID, &[Is(P_PIDFD), Is(fd.into()), Is(0), Is(OPTIONS)])
    }
}

/// A further pidfd for a process that has been reaped. Programs compare the inode numbers of two
/// pidfds to find out whether they refer to the same process.
#[derive(Debug, PartialEq, Eq)]
pub struct Reopened {
    /// The first one.
    pub of: Earlier,
    /// `O_*`.
    pub flags: u32,
}

impl Description for Reopened {
    fn settings(&self) -> Option<(u32, Option<u64>)> {
        Some((self.flags, None))
    }

    fn encode(&self, out: &mut Writer) -> Result<(), EncodeError> {
        self.of.encode(out)?;
        out.u32(self.flags)
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self { of: Earlier::decode(reader)?, flags: reader.u32()? })
    }
}
