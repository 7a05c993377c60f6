//! epoll(7).

use alloc::vec::Vec;

use super::{fdinfo, Description, FileKind, Files};
use crate::calls::{Program, Word::Is};
use crate::error::{DecodeError, EncodeError, Field};
use crate::freeze::Clocks;
use crate::image::{Reader, Writer};
use crate::limits::FDS_MAX;

/// Precedes an entry that has a [`Source`]. Cluster version 8 cannot restore such an image.
const HAS_SOURCE: u32 = u32::MAX;

/// A descriptor of any process of the tree.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Source {
    /// The index of the process.
    pub member: u16,
    /// The descriptor.
    pub fd: u32,
}

/// An entry of an interest list.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Item {
    /// The descriptor under which the file was added.
    pub fd: u32,
    /// `EPOLL*`.
    pub events: u32,
    /// What `epoll_wait` returns for it.
    pub data: u64,
    /// Where the file is open, if a descriptor under which it was added has been closed.
    pub source: Option<Source>,
}

impl Item {
    /// Whether it is a one-shot entry that has fired. Any other entry includes `EPOLLERR`.
    pub fn is_disabled(&self) -> bool {
        const EPOLLERR: u32 = 8;
        self.events & EPOLLERR == 0
    }

    /// Reads one line of `fdinfo`.
    pub fn parse(line: &str) -> Option<Self> {
        Some(Self {
            fd: fdinfo::small(line, "tfd", 10)?,
            events: fdinfo::small(line, "events", 16)?,
            data: fdinfo::number(line, "data", 16)?,
            source: None,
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
            if let Some(Source { member, fd }) = item.source {
                out.u32(HAS_SOURCE)?;
                out.u16(member)?;
                out.u32(fd)?;
            }
            out.u32(item.fd)?;
            out.u32(item.events)?;
            out.u64(item.data)
        })
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let flags = reader.u32()?;
        let items = reader.list(FDS_MAX, 16, Field::Fd, |reader| {
            let (source, fd) = match reader.u32()? {
                HAS_SOURCE => {
                    (Some(Source { member: reader.u16()?, fd: reader.u32()? }), reader.u32()?)
                }
                fd => (None, fd),
            };
            Ok(Item { fd, events: reader.u32()?, data: reader.u64()?, source })
        })?;
        Ok(Self { flags, items })
    }

    fn create(&self, calls: &mut Program, _fd: u32, _now: &Clocks) -> Result<(), EncodeError> {
        const EPOLL_CREATE1: u64 = 291;
        calls.call(EPOLL_CREATE1, &[])
    }
}

/// An entry as the restorer adds it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Added {
    /// The descriptor of its instance.
    pub instance: u32,
    /// The descriptor that its file has meanwhile.
    pub fd: u32,
    /// The entry.
    pub item: Item,
}

impl Files {
    /// The entries of all instances. Those with a source get unused descriptors in ascending order,
    /// above the restorer's own.
    pub fn epoll_entries(&self) -> impl Iterator<Item = Added> + '_ {
        let mut spare = (self.first_unused() + 1..).filter(|fd| self.group_of(*fd).is_none());
        let instances = self.each().filter_map(|(first, kind)| match kind {
            FileKind::Epoll(epoll) => Some(epoll.items.iter().map(|item| (first.fd, *item))),
            _ => None,
        });
        instances.flatten().map(move |(instance, item)| Added {
            instance,
            fd: item.source.and_then(|_| spare.next()).unwrap_or(item.fd),
            item,
        })
    }

    /// Adds the calls that fill the instances once the table is in place. Adding a file that is
    /// ready queues an event, so no edge is lost. One may be repeated.
    pub fn connect(&self, calls: &mut Program) -> Result<(), EncodeError> {
        const EPOLL_CTL: u64 = 233;
        const EPOLL_CTL_ADD: u64 = 1;
        self.epoll_entries().try_for_each(|Added { instance, fd, item }| {
            // `struct epoll_event` is packed: the data follows the 32 bits of events.
            let event = [Is(u64::from(item.events) | item.data << 32), Is(item.data >> 32)];
            let event = calls.words(&event)?;
            calls.call(EPOLL_CTL, &[Is(instance.into()), Is(EPOLL_CTL_ADD), Is(fd.into()), event])
        })
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use super::{super::Fd, *};

    #[test]
    fn entries_of_closed_descriptors_are_added_under_spare_ones() {
        let open = Item { fd: 3, events: 0x19, data: 7, source: None };
        let closed = Item { source: Some(Source { member: 1, fd: 9 }), ..open };
        let (epoll, mut out) =
            (Epoll { flags: 0, items: vec![closed, open, closed] }, Writer::new());
        epoll.encode(&mut out).expect("encoded");
        assert_eq!(Epoll::decode(&mut Reader::new(&out.into_bytes())).as_ref(), Ok(&epoll));
        let fds = [0, 3].map(|fd| Fd { fd, group: 0, cloexec: false }).to_vec();
        let files = Files { descriptions: vec![FileKind::Epoll(epoll)], fds };
        assert!(files.epoll_entries().map(|it| it.fd).eq([2, 3, 4]));
    }
}
