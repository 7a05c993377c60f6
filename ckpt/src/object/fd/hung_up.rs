//! A terminal that has been hung up, such as that of a login that has ended. All such files behave
//! alike: reads return end of file, and everything else fails.

use super::Description;
use crate::calls::{Program, Word::Is, CLOSE};
use crate::error::{DecodeError, EncodeError};
use crate::freeze::Clocks;
use crate::image::{Reader, Writer};

/// An open file of such a terminal.
#[derive(Debug, PartialEq, Eq)]
pub struct HungUp {
    /// `O_*`.
    pub flags: u32,
}

impl Description for HungUp {
    const IS_CREATED: bool = true;

    fn settings(&self) -> Option<(u32, Option<u64>)> {
        Some((self.flags, None))
    }

    fn encode(&self, out: &mut Writer) -> Result<(), EncodeError> {
        out.u32(self.flags)
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self { flags: reader.u32()? })
    }

    /// Opens a pseudoterminal, and closes its master by replacing it with the slave.
    fn create(&self, calls: &mut Program, fd: u32, _now: &Clocks) -> Result<(), EncodeError> {
        const OPEN: u64 = 2;
        const IOCTL: u64 = 16;
        const DUP2: u64 = 33;
        const O_ACCMODE: u32 = 3;
        const O_NOCTTY: u64 = 0o400;
        const O_LARGEFILE: u32 = 0o100_000;
        const TIOCSPTLCK: u64 = 0x4004_5431;
        const TIOCGPTPEER: u64 = 0x5441;
        const PATH: &[u8] = b"/dev/ptmx\0";
        let (master, slave) = (Is(fd.into()), Is(u64::from(fd) + 1));
        let (path, unlocked) = (calls.block(PATH, PATH.len())?, calls.words(&[Is(0)])?);
        let flags = u64::from(self.flags & (O_ACCMODE | O_LARGEFILE)) | O_NOCTTY;
        calls.call(OPEN, &[path, Is(O_NOCTTY)])?;
        calls.call(IOCTL, &[master, Is(TIOCSPTLCK), unlocked])?;
        calls.call(IOCTL, &[master, Is(TIOCGPTPEER), Is(flags)])?;
        calls.call(DUP2, &[slave, master])?;
        calls.call(CLOSE, &[slave])
    }
}
