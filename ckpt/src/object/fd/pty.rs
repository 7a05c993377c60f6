//! Pseudoterminals whose master is open in the job, such as those of `tmux`. The number of a
//! terminal connects its slaves with its master.

use alloc::vec::Vec;

use super::Description;
use crate::bytes::Bytes;
use crate::error::{DecodeError, EncodeError, Field};
use crate::id::Pid;
use crate::image::{Reader, Writer};

/// The size of the kernel's `struct termios2`.
pub const SETTINGS_LEN: usize = 44;
/// The capacity of the line discipline.
pub const PROCESSED_LEN_MAX: usize = 4096;
/// The most unread data in one direction. The kernel queues up to about 20 KiB more than the line
/// discipline holds.
pub const UNREAD_LEN_MAX: usize = 32 << 10;
/// As [`Master::group`], leaves the group that devpts gives to a new terminal.
pub const DEFAULT_GROUP: u32 = u32::MAX;

/// The master, with the state of the whole terminal.
#[derive(Debug, PartialEq, Eq)]
pub struct Master {
    /// `O_*`.
    pub flags: u32,
    /// The `N` of `/dev/pts/N`.
    pub number: u32,
    /// The owner of the slave.
    pub user: u32,
    /// Its group.
    pub group: u32,
    /// Its permissions.
    pub mode: u32,
    /// The session that it controls, or 0.
    pub session: Pid,
    /// The foreground process group of that session.
    pub foreground: Pid,
    /// A `struct termios2`.
    pub settings: Bytes,
    /// Rows, columns, and the width and height in pixels.
    pub size: [u16; 4],
    /// Packet mode, exclusive mode and the like, as the module's `KPI_PTY_*` bits.
    pub modes: u32,
    /// The `TIOCPKT_*` events that the master has yet to read.
    pub packet_status: u8,
    /// What the slave has yet to read, and then what the master has.
    pub queues: Vec<Queue>,
}

/// The state of one end's line discipline, and the data that waits for it.
#[derive(Debug, PartialEq, Eq, Default)]
pub struct Queue {
    /// The data.
    pub unread: Bytes,
    /// How much of it the line discipline has processed already.
    pub processed_len: u32,
    /// A bit for each processed byte that ends a line, without trailing zero bytes.
    pub line_ends: Bytes,
    /// The cursor's column, and the one in which the present line of input began.
    pub columns: [u32; 2],
    /// Flow control and line editing, as the module's `KPI_PTY_END_*` bits.
    pub modes: u32,
}

/// An open file of the slave, other than `/dev/tty`.
#[derive(Debug, PartialEq, Eq)]
pub struct Slave {
    /// `O_*`.
    pub flags: u32,
    /// That of its [`Master`].
    pub number: u32,
}

impl Queue {
    fn is_consistent(&self) -> bool {
        let len_max = self.unread.len().min(PROCESSED_LEN_MAX);
        usize::try_from(self.processed_len).is_ok_and(|it| it <= len_max)
    }

    fn encode(&self, out: &mut Writer) -> Result<(), EncodeError> {
        out.string(&self.unread, UNREAD_LEN_MAX, Field::Content)?;
        out.u32(self.processed_len)?;
        out.string(&self.line_ends, PROCESSED_LEN_MAX / 8, Field::Content)?;
        self.columns.iter().try_for_each(|it| out.u32(*it))?;
        out.u32(self.modes)
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let queue = Self {
            unread: reader.string(UNREAD_LEN_MAX, Field::Content)?,
            processed_len: reader.u32()?,
            line_ends: reader.string(PROCESSED_LEN_MAX / 8, Field::Content)?,
            columns: [reader.u32()?, reader.u32()?],
            modes: reader.u32()?,
        };
        queue.is_consistent().then_some(queue).ok_or(DecodeError::Bound(Field::Content))
    }
}

impl Description for Master {
    fn settings(&self) -> Option<(u32, Option<u64>)> {
        Some((self.flags, None))
    }

    fn encode(&self, out: &mut Writer) -> Result<(), EncodeError> {
        let Self { flags, number, user, group, mode, session, foreground, .. } = *self;
        if self.settings.len() != SETTINGS_LEN || self.queues.len() != 2 {
            return Err(EncodeError::Bound(Field::Content));
        }
        for value in [flags, number, user, group, mode, session.0, foreground.0] {
            out.u32(value)?;
        }
        out.raw(&self.settings)?;
        self.size.iter().try_for_each(|it| out.u16(*it))?;
        out.u32(self.modes)?;
        out.u8(self.packet_status)?;
        self.queues.iter().try_for_each(|it| it.encode(out))
    }

    #[inline(never)]
    fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let mut master = Self {
            flags: reader.u32()?,
            number: reader.u32()?,
            user: reader.u32()?,
            group: reader.u32()?,
            mode: reader.u32()?,
            session: Pid(reader.u32()?),
            foreground: Pid(reader.u32()?),
            settings: Bytes::copy_of(reader.raw(SETTINGS_LEN)?)?,
            size: [reader.u16()?, reader.u16()?, reader.u16()?, reader.u16()?],
            modes: reader.u32()?,
            packet_status: reader.u8()?,
            queues: Vec::new(),
        };
        master.queues.try_reserve_exact(2)?;
        master.queues.extend([Queue::decode(reader)?, Queue::decode(reader)?]);
        Ok(master)
    }
}

impl Description for Slave {
    fn settings(&self) -> Option<(u32, Option<u64>)> {
        Some((self.flags, None))
    }

    fn encode(&self, out: &mut Writer) -> Result<(), EncodeError> {
        out.u32(self.flags)?;
        out.u32(self.number)
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self { flags: reader.u32()?, number: reader.u32()? })
    }
}
