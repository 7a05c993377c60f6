//! inotify(7) instances of a whole job.

pub mod mounts;

use alloc::vec::Vec;

use super::{Description, FileKind, Files};
use crate::bytes::Bytes;
use crate::calls::{Program, Word::Is};
use crate::error::{DecodeError, EncodeError, Field};
use crate::freeze::Clocks;
use crate::image::{Reader, Writer};
use crate::limits::SHARED_LEN_MAX;
use crate::object::fs::{encode_path, path};

/// The most watches of an instance.
pub const WATCHES_MAX: usize = 1 << 16;

/// An instance.
#[derive(Debug, PartialEq, Eq)]
pub struct Inotify {
    /// `O_*`.
    pub flags: u32,
    /// The number that its next watch gets.
    pub next_number: u32,
    /// Its watches.
    pub watches: Vec<Watch>,
    /// Its unread events, each a `struct inotify_event` with an unpadded name.
    pub unread: Bytes,
}

/// A watched file or directory.
#[derive(Debug, PartialEq, Eq)]
pub struct Watch {
    /// The watch descriptor.
    pub number: u32,
    /// `IN_*`.
    pub mask: u32,
    /// The path, from the job's root.
    pub path: Bytes,
}

impl Description for Inotify {
    const IS_CREATED: bool = true;

    fn settings(&self) -> Option<(u32, Option<u64>)> {
        Some((self.flags, None))
    }

    fn encode(&self, out: &mut Writer) -> Result<(), EncodeError> {
        out.u32(self.flags)?;
        out.u32(self.next_number)?;
        out.list(&self.watches, WATCHES_MAX, Field::Content, |watch, out| {
            out.u32(watch.number)?;
            out.u32(watch.mask)?;
            encode_path(&watch.path, out)
        })?;
        out.string(&self.unread, SHARED_LEN_MAX, Field::Content)
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self {
            flags: reader.u32()?,
            next_number: reader.u32()?,
            watches: reader.list(WATCHES_MAX, 13, Field::Content, |reader| {
                Ok(Watch { number: reader.u32()?, mask: reader.u32()?, path: path(reader)? })
            })?,
            unread: reader.string(SHARED_LEN_MAX, Field::Content)?,
        })
    }

    /// An instance and its watches count against the limits of the user who has created it.
    fn create(&self, calls: &mut Program, _fd: u32, _now: &Clocks) -> Result<(), EncodeError> {
        const INOTIFY_INIT1: u64 = 294;
        calls.with_own_user(|calls| calls.call(INOTIFY_INIT1, &[Is(0)]))
    }
}

impl Inotify {
    fn add_watches(&self, calls: &mut Program, fd: u32) -> Result<(), EncodeError> {
        const IOCTL: u64 = 16;
        const INOTIFY_ADD_WATCH: u64 = 254;
        const INOTIFY_IOC_SETNEXTWD: u64 = 0x4004_4900;
        const IN_DONT_FOLLOW: u32 = 0x0200_0000;
        let set_next = |calls: &mut Program, number: u32| {
            calls.call(IOCTL, &[Is(fd.into()), Is(INOTIFY_IOC_SETNEXTWD), Is(number.into())])
        };
        for Watch { number, mask, path } in &self.watches {
            let (path, mask) = (calls.block(path, path.len() + 1)?, mask | IN_DONT_FOLLOW);
            set_next(calls, *number)?;
            calls.call(INOTIFY_ADD_WATCH, &[Is(fd.into()), path, Is(mask.into())])?;
        }
        set_next(calls, self.next_number)
    }
}

impl Files {
    /// Each inotify instance that this table describes, with its first descriptor.
    pub fn inotify_instances(&self) -> impl Iterator<Item = (u32, &Inotify)> {
        self.each().filter_map(|(first, kind)| match kind {
            FileKind::Inotify(it) => Some((first.fd, it)),
            _ => None,
        })
    }

    /// Adds the calls that create the inotify watches. All processes must have opened their files
    /// before these run, or that would be reported.
    pub fn add_watches(&self, calls: &mut Program) -> Result<(), EncodeError> {
        self.inotify_instances()
            .try_for_each(|(fd, it)| calls.with_own_user(|calls| it.add_watches(calls, fd)))
    }
}
