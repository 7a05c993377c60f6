//! epoll(7).

use alloc::vec::Vec;

use super::{fdinfo, Description};
use crate::calls::{Program, Word::Is};
use crate::error::{DecodeError, EncodeError, Field};
use crate::freeze::Clocks;
use crate::image::{Reader, Writer};
use crate::limits::FDS_MAX;

/// An entry of an interest list.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Item {
    /// The descriptor under which the file was added.
    pub fd: u32,
    /// `EPOLL*`.
    pub events: u32,
    /// What `epoll_wait` returns for it.
    pub data: u64,
}

impl Item {
    /// Whether it is a one-shot entry that has fired. Any other entry includes `EPOLLERR`.
    pub fn is_disabled(&self) -> bool {
        const EPOLLERR: u32 = 8;
        self.events & EPOLLERR == 0
    }
}

/// An entry as `fdinfo` shows it, with what identifies its file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Listed {
    /// The entry.
    pub item: Item,
    /// The file's position.
    pub position: u64,
    /// The file's inode number.
    pub inode: u64,
    /// The device of that inode.
    pub device: u64,
}

impl Listed {
    /// Reads one line of the text.
    pub fn parse(line: &str) -> Option<Self> {
        let item = Item {
            fd: fdinfo::small(line, "tfd", 10)?,
            events: fdinfo::small(line, "events", 16)?,
            data: fdinfo::number(line, "data", 16)?,
        };
        Some(Self {
            item,
            position: fdinfo::number(line, "pos", 10)?,
            inode: fdinfo::number(line, "ino", 16)?,
            device: fdinfo::number(line, "sdev", 16)?,
        })
    }
}

/// An epoll instance. Its entries refer to descriptors of the first process that has it open.
#[derive(Debug, PartialEq, Eq)]
pub struct Epoll {
    /// `O_*`.
    pub flags: u32,
    /// The interest list.
    pub items: Vec<Item>,
}

impl Description for Epoll {
    const IS_CREATED: bool = true;

    fn settings(&self) -> Option<(u32, Option<u64>)> {
        Some((self.flags, None))
    }

    fn encode(&self, out: &mut Writer) -> Result<(), EncodeError> {
        out.u32(self.flags)?;
        out.list(&self.items, FDS_MAX, Field::Fd, |item, out| {
            out.u32(item.fd)?;
            out.u32(item.events)?;
            out.u64(item.data)
        })
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let flags = reader.u32()?;
        let items = reader.list(FDS_MAX, 16, Field::Fd, |reader| {
            Ok(Item { fd: reader.u32()?, events: reader.u32()?, data: reader.u64()? })
        })?;
        Ok(Self { flags, items })
    }

    fn create(&self, calls: &mut Program, _fd: u32, _now: &Clocks) -> Result<(), EncodeError> {
        const EPOLL_CREATE1: u64 = 291;
        calls.call(EPOLL_CREATE1, &[])
    }

    /// Adding a file that is ready queues an event, so no edge is lost. One may be repeated.
    fn connect(&self, calls: &mut Program, fd: u32) -> Result<(), EncodeError> {
        const EPOLL_CTL: u64 = 233;
        const EPOLL_CTL_ADD: u64 = 1;
        self.items.iter().try_for_each(|item| {
            // `struct epoll_event` is packed: the data follows the 32 bits of events.
            let event = [Is(u64::from(item.events) | item.data << 32), Is(item.data >> 32)];
            let event = calls.words(&event)?;
            calls.call(EPOLL_CTL, &[Is(fd.into()), Is(EPOLL_CTL_ADD), Is(item.fd.into()), event])
        })
    }
}
