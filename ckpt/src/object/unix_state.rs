//! State of connected Unix sockets that their descriptions cannot hold, above all the descriptors
//! in their unread messages.
//!
//! A file that exists only in such a message gets a *hidden* descriptor in the table of a process,
//! so that it is restored like any other. That descriptor is closed once the message is queued.

use alloc::vec::Vec;

use super::creds::flag;
use super::fd::epoll::Source;
use crate::error::{DecodeError, EncodeError, Field};
use crate::id::Pid;
use crate::image::{Kind, Reader, Record, Writer};
use crate::limits::FDS_MAX;

/// The most descriptors in the messages of one socket.
pub const PASSED_MAX: usize = FDS_MAX;

/// A descriptor in an unread message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Passed {
    /// The index of the message among [`super::fd::socket::End::messages`].
    pub message: u32,
    /// Where its file is open.
    pub source: Source,
}

/// What distinguishes an end from that of a pair which the restoring process has just created.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Attributes {
    /// See [`super::fd::unix::Endpoint::options`].
    pub options: u32,
    /// The permissions of its inode.
    pub mode: u32,
    /// The user and group of its inode.
    pub owner: (u32, u32),
    /// The process in `SO_PEERCRED`. With 0, that is the restoring one.
    pub creator: Pid,
    /// The user and group in `SO_PEERCRED`.
    pub creator_ids: (u32, u32),
    /// It is a datagram socket that has tried to send to its closed peer, and so has lost it.
    pub is_disconnected: bool,
}

/// The further state of one end.
#[derive(Debug, PartialEq, Eq)]
pub struct Addition {
    /// The index of the description that has the end.
    pub group: u32,
    /// Whether it is the second end there.
    pub is_second: bool,
    /// `None` if it has those of a new pair.
    pub attributes: Option<Attributes>,
    /// In the order in which they are received.
    pub passed: Vec<Passed>,
}

/// The part of one process. An image has no such record if that is empty.
#[derive(Debug, PartialEq, Eq, Default)]
pub struct UnixState {
    /// The descriptors of its table that the process does not have.
    pub hidden: Vec<u32>,
    /// In the order of the descriptions.
    pub additions: Vec<Addition>,
}

impl UnixState {
    /// The first cluster version that knows the record. Only for cluster version 10.
    pub const CLUSTER_VERSION: u32 = 11;

    /// Whether there is nothing to record.
    pub fn is_empty(&self) -> bool {
        self.hidden.is_empty() && self.additions.is_empty()
    }

    /// The additions to the ends of one description.
    pub fn of(&self, group: u32) -> [Option<&Addition>; 2] {
        [false, true].map(|is_second| {
            let index = self.additions.binary_search_by_key(&(group, is_second), Addition::place);
            self.additions.get(index.ok()?)
        })
    }
}

impl Attributes {
    fn encode(&self, out: &mut Writer) -> Result<(), EncodeError> {
        let Self { options, mode, owner, creator, creator_ids: ids, is_disconnected } = *self;
        let words = [options, mode, owner.0, owner.1, creator.0, ids.0, ids.1];
        words.into_iter().try_for_each(|word| out.u32(word))?;
        out.u8(is_disconnected.into())
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self {
            options: reader.u32()?,
            mode: reader.u32()?,
            owner: (reader.u32()?, reader.u32()?),
            creator: Pid(reader.u32()?),
            creator_ids: (reader.u32()?, reader.u32()?),
            is_disconnected: flag(reader)?,
        })
    }
}

impl Addition {
    fn place(&self) -> (u32, bool) {
        (self.group, self.is_second)
    }

    fn encode(&self, out: &mut Writer) -> Result<(), EncodeError> {
        out.u32(self.group)?;
        out.u8(self.is_second.into())?;
        out.u8(self.attributes.is_some().into())?;
        self.attributes.iter().try_for_each(|it| it.encode(out))?;
        out.list(&self.passed, PASSED_MAX, Field::Fd, |it, out| {
            out.u32(it.message)?;
            out.u16(it.source.member)?;
            out.u32(it.source.fd)
        })
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self {
            group: reader.u32()?,
            is_second: flag(reader)?,
            attributes: flag(reader)?.then(|| Attributes::decode(reader)).transpose()?,
            passed: reader.list(PASSED_MAX, 10, Field::Fd, |reader| {
                let message = reader.u32()?;
                Ok(Passed { message, source: Source { member: reader.u16()?, fd: reader.u32()? } })
            })?,
        })
    }
}

impl Record for UnixState {
    const KIND: Kind = Kind::UnixState;
    const VERSION: u16 = 1;

    fn check(&self) -> Result<(), Field> {
        let is_ordered = self.hidden.is_sorted_by(|one, next| one < next)
            && self.additions.is_sorted_by(|one, next| one.place() < next.place())
            && self.additions.iter().all(|it| it.passed.is_sorted_by_key(|it| it.message));
        is_ordered.then_some(()).ok_or(Field::Fd)
    }

    fn encode(&self, out: &mut Writer) -> Result<(), EncodeError> {
        out.list(&self.hidden, FDS_MAX, Field::Fd, |fd, out| out.u32(*fd))?;
        out.list(&self.additions, 2 * FDS_MAX, Field::FdGroup, Addition::encode)
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self {
            hidden: reader.list(FDS_MAX, 4, Field::Fd, Reader::u32)?,
            additions: reader.list(2 * FDS_MAX, 10, Field::FdGroup, Addition::decode)?,
        })
    }
}
