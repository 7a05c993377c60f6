//! File locks and semaphore adjustments, which a process takes again when its job's files and
//! System V objects have been copied. In any other move they stay on the job's home.

use alloc::vec::Vec;

use super::creds::flag;
use super::fd::Files;
use crate::calls::{Program, Word::Is, CLOSE};
use crate::error::{DecodeError, EncodeError, Field};
use crate::image::{Kind, Reader, Record, Writer};

/// The most file locks of a process, and the most adjustments.
pub const LOCKS_MAX: usize = 1 << 14;
/// The last byte of a lock that has no end.
pub const OFFSET_MAX: u64 = u64::MAX >> 1;
/// Marks [`Through::Mapping`] in the encoded kind of a lock.
const MAPPED: u8 = 0x80;

/// The interface through which a lock was taken.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LockKind {
    /// `F_SETLK`. The lock belongs to the process.
    Posix,
    /// `F_OFD_SETLK`. The lock belongs to the open file.
    OpenFile,
    /// `flock`. The lock belongs to the open file, and covers all of it.
    Whole,
}

/// How a process refers to the open file through which it holds a lock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Through {
    /// It has this descriptor.
    Descriptor(u32),
    /// Only mappings keep the open file, and have this [ID](super::vma::Reopen::id) for it. Needs
    /// cluster version 10.
    Mapping(u32),
}

/// A lock on a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FileLock {
    /// The open file through which it is held.
    pub through: Through,
    /// How it was taken.
    pub kind: LockKind,
    /// Whether it is a write lock.
    pub is_exclusive: bool,
    /// Its first byte.
    pub first: u64,
    /// Its last byte.
    pub last: u64,
}

/// What the exit of the process adds to a System V semaphore (`SEM_UNDO`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Adjustment {
    /// The ID of the set.
    pub set: u32,
    /// The semaphore's index in it.
    pub index: u16,
    /// Neither 0 nor `i16::MIN`.
    pub amount: i16,
}

/// What a process holds. An image without any has no such record, which needs cluster version 9.
#[derive(Debug, PartialEq, Eq, Default)]
pub struct Locks {
    /// Its POSIX locks, and the locks of the open files that no earlier process has.
    pub files: Vec<FileLock>,
    /// Its semaphore adjustments.
    pub adjustments: Vec<Adjustment>,
}

impl Locks {
    /// Whether the process holds nothing.
    pub fn is_empty(&self) -> bool {
        self.files.is_empty() && self.adjustments.is_empty()
    }

    /// Each lock that is held through a mapping, with the ID of its open file and a temporary
    /// descriptor for that. The lowest unused numbers are left to the restorer's own descriptor and
    /// to [`Files::epoll_entries`].
    pub fn mapped<'a>(
        &'a self,
        table: &'a Files,
    ) -> impl Iterator<Item = (&'a FileLock, u32, u32)> {
        let mapped = self.files.iter().filter_map(|it| match it.through {
            Through::Mapping(id) => Some((it, id)),
            Through::Descriptor(_) => None,
        });
        let watched = table.epoll_entries().filter(|it| it.item.source.is_some()).count();
        mapped.zip(table.unused().skip(1 + watched)).map(|((lock, id), fd)| (lock, id, fd))
    }

    /// Adds the calls that take them, which use and close the descriptors of [`Self::mapped`].
    /// None of these waits for a rival. No descriptor of a locked file may be closed afterwards,
    /// because that releases the POSIX locks on it.
    pub fn take(&self, calls: &mut Program, table: &Files) -> Result<(), EncodeError> {
        for (lock, _, fd) in self.mapped(table) {
            lock.take(calls, fd)?;
            calls.call(CLOSE, &[Is(fd.into())])?;
        }
        for lock in &self.files {
            if let Through::Descriptor(fd) = lock.through {
                lock.take(calls, fd)?;
            }
        }
        self.adjustments.iter().try_for_each(|it| it.make(calls))
    }
}

impl FileLock {
    fn is_valid(&self) -> bool {
        let has_owner =
            self.kind != LockKind::Posix || matches!(self.through, Through::Descriptor(_));
        has_owner && self.first <= self.last && self.last <= OFFSET_MAX
    }

    fn take(&self, calls: &mut Program, fd: u32) -> Result<(), EncodeError> {
        const FCNTL: u64 = 72;
        const FLOCK: u64 = 73;
        const F_SETLK: u64 = 6;
        const F_OFD_SETLK: u64 = 37;
        const F_RDLCK: u64 = 0;
        const F_WRLCK: u64 = 1;
        const LOCK_SH: u64 = 1;
        const LOCK_EX: u64 = 2;
        const LOCK_NB: u64 = 4;
        let fd = Is(fd.into());
        let (mode, whole) = if self.is_exclusive { (F_WRLCK, LOCK_EX) } else { (F_RDLCK, LOCK_SH) };
        let command = match self.kind {
            LockKind::Posix => F_SETLK,
            LockKind::OpenFile => F_OFD_SETLK,
            LockKind::Whole => return calls.call(FLOCK, &[fd, Is(whole | LOCK_NB)]),
        };
        let len = if self.last < OFFSET_MAX { self.last.saturating_sub(self.first) + 1 } else { 0 };
        let range = calls.words(&[Is(mode), Is(self.first), Is(len), Is(0)])?;
        calls.call(FCNTL, &[fd, Is(command), range])
    }
}

impl Adjustment {
    /// A large amount at once could take the semaphore above its maximum of 32767.
    fn make(self, calls: &mut Program) -> Result<(), EncodeError> {
        const STEP: u16 = 2048;
        let size = self.amount.unsigned_abs();
        (0..size).step_by(STEP.into()).try_for_each(|done| self.add(STEP.min(size - done), calls))
    }

    /// No call sets an adjustment. This raises and lowers the semaphore in one atomic call, and has
    /// only one of the two operations undone.
    fn add(self, size: u16, calls: &mut Program) -> Result<(), EncodeError> {
        const SEMOP: u64 = 65;
        const IPC_NOWAIT: u16 = 0o4000;
        const SEM_UNDO: u16 = 0x1000;
        let flags = |is_undone| IPC_NOWAIT | if is_undone { SEM_UNDO } else { 0 };
        let raise = [self.index, size, flags(self.amount < 0)];
        let lower = [self.index, size.wrapping_neg(), flags(self.amount > 0)];
        let operations = [raise, lower].map(|it| it.map(u16::to_le_bytes));
        let bytes = operations.as_flattened().as_flattened();
        let at = calls.block(bytes, bytes.len())?;
        calls.call(SEMOP, &[Is(self.set.into()), at, Is(2)])
    }
}

impl Record for Locks {
    const KIND: Kind = Kind::Locks;
    const VERSION: u16 = 1;

    fn check(&self) -> Result<(), Field> {
        let is_valid = self.files.iter().all(FileLock::is_valid)
            && self.adjustments.iter().all(|it| !matches!(it.amount, 0 | i16::MIN));
        is_valid.then_some(()).ok_or(Field::Content)
    }

    fn encode(&self, out: &mut Writer) -> Result<(), EncodeError> {
        out.list(&self.files, LOCKS_MAX, Field::Content, |lock, out| {
            let (number, flag) = match lock.through {
                Through::Descriptor(fd) => (fd, 0),
                Through::Mapping(id) => (id, MAPPED),
            };
            out.u32(number)?;
            out.u8(match lock.kind {
                LockKind::Posix => 1,
                LockKind::OpenFile => 2,
                LockKind::Whole => 3,
            } | flag)?;
            out.u8(lock.is_exclusive.into())?;
            out.u64(lock.first)?;
            out.u64(lock.last)
        })?;
        out.list(&self.adjustments, LOCKS_MAX, Field::Content, |it, out| {
            out.u32(it.set)?;
            out.u16(it.index)?;
            out.raw(&it.amount.to_le_bytes())
        })
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let files = reader.list(LOCKS_MAX, 22, Field::Content, |reader| {
            let (number, kind) = (reader.u32()?, reader.u8()?);
            Ok(FileLock {
                through: match kind & MAPPED {
                    0 => Through::Descriptor(number),
                    _ => Through::Mapping(number),
                },
                kind: match kind & !MAPPED {
                    1 => LockKind::Posix,
                    2 => LockKind::OpenFile,
                    3 => LockKind::Whole,
                    _ => return Err(DecodeError::Unknown(Field::Content)),
                },
                is_exclusive: flag(reader)?,
                first: reader.u64()?,
                last: reader.u64()?,
            })
        })?;
        let adjustments = reader.list(LOCKS_MAX, 8, Field::Content, |reader| {
            let (set, index) = (reader.u32()?, reader.u16()?);
            Ok(Adjustment { set, index, amount: i16::from_le_bytes(reader.array()?) })
        })?;
        Ok(Self { files, adjustments })
    }
}
