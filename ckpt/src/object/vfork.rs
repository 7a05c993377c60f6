//! A `vfork` that has not completed. Only a tree that returns home can have one.

use super::creds::flag;
use crate::error::{DecodeError, EncodeError};
use crate::id::Pid;
use crate::image::{Kind, Reader, Record, Writer};

/// The process is the child of a `vfork`, and has not executed a program yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Vfork {
    /// The thread of its parent that waits for its exec or exit.
    pub waiter: Pid,
    /// It uses its parent's address space, so its own images have no mappings and no pages.
    pub shares_memory: bool,
    /// The signal that its exit raises, or 0. An exec resets it to `SIGCHLD`.
    pub exit_signal: u8,
}

impl Vfork {
    /// The first cluster version that can read it. Only for cluster version 10.
    pub const CLUSTER_VERSION: u32 = 11;
}

impl Record for Vfork {
    const KIND: Kind = Kind::Vfork;
    const VERSION: u16 = 1;

    fn encode(&self, out: &mut Writer) -> Result<(), EncodeError> {
        out.u32(self.waiter.0)?;
        out.u8(u8::from(self.shares_memory))?;
        out.u8(self.exit_signal)
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let (waiter, shares_memory) = (Pid(reader.u32()?), flag(reader)?);
        Ok(Self { waiter, shares_memory, exit_signal: reader.u8()? })
    }
}
