//! Mappings.

use alloc::collections::TryReserveError;
use alloc::vec::Vec;

use super::fs::{encode_path, path, HomeFile, Inode};
use crate::bytes::Bytes;
use crate::error::{DecodeError, EncodeError, Field};
use crate::image::{Kind, Reader, Record, Writer};
use crate::limits::{ADDRESS_MAX, PAGE_LEN, VMAS_MAX};

bitflags::bitflags! {
    /// The protection of a mapping, and its `madvise` hints.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub struct VmaFlags: u32 {
        /// It may be read.
        const READ = 1 << 0;
        /// It may be written.
        const WRITE = 1 << 1;
        /// It may be executed.
        const EXEC = 1 << 2;
        /// It grows down on a fault below it.
        const GROWSDOWN = 1 << 3;
        /// No memory was reserved for it.
        const NORESERVE = 1 << 4;
        /// `MADV_HUGEPAGE`.
        const HUGEPAGE = 1 << 5;
        /// `MADV_NOHUGEPAGE`.
        const NOHUGEPAGE = 1 << 6;
        /// `MADV_DONTFORK`.
        const DONTFORK = 1 << 7;
        /// `MADV_DONTDUMP`.
        const DONTDUMP = 1 << 8;
        /// `MADV_WIPEONFORK`.
        const WIPEONFORK = 1 << 9;
        /// `MADV_SEQUENTIAL`.
        const SEQUENTIAL = 1 << 10;
        /// `MADV_RANDOM`.
        const RANDOM = 1 << 11;
        /// `MADV_MERGEABLE`.
        const MERGEABLE = 1 << 12;
        /// It is private and read-only, but still counts against the commit limit because it was
        /// writable once. The target maps it writable and then protects it.
        const WAS_WRITABLE = 1 << 13;
        /// `MAP_DROPPABLE`. The kernel may discard its contents at any time, and a move does.
        const DROPPABLE = 1 << 14;
    }
}

impl VmaFlags {
    /// The `PROT_*` value for `mmap` and `mprotect`.
    pub fn protection(self) -> u64 {
        // The three flags have the bits of `PROT_READ`, `PROT_WRITE` and `PROT_EXEC`.
        (self & (Self::READ | Self::WRITE | Self::EXEC)).bits().into()
    }
}

/// A mapped file, with the identity by which the target verifies it.
#[derive(Debug, PartialEq, Eq)]
pub struct MappedFile {
    /// Its path, from the job's root.
    pub path: Bytes,
    /// Where in the file the mapping starts, in pages.
    pub page_offset: u64,
    /// The device's number at the source: only compared with others of the same image.
    pub dev: u64,
    /// Which file that is.
    pub inode: Inode,
    /// The open file to use instead, if the path no longer leads to it.
    pub open: Option<HomeFile>,
    /// How to open it, if not just for reading. Needs cluster version 9.
    pub reopen: Option<Reopen>,
}

/// The open file behind a mapping of a file that has been copied to the target.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Reopen {
    /// Equal for all mappings of a tree that share it. If descriptors do too, the upper half is the
    /// PID of the first process that has one, and the lower half is its first descriptor.
    pub id: u64,
    /// `O_*`.
    pub flags: u32,
}

impl MappedFile {
    fn try_clone(&self) -> Result<Self, TryReserveError> {
        Ok(Self { path: self.path.try_clone()?, ..*self })
    }
}

/// Who else writes to the file of a [`VmaKind::Held`] mapping.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Writers {
    /// Nobody, so the target may cache its pages.
    OnlyTree,
    /// Possibly others. The target is the home then, and opens the file again, so that their nodes
    /// learn of the additional writer.
    Contested,
    /// Others, and the mapping is uncached unless the target is the home. Needs cluster version 9.
    Uncached,
}

/// The backing of a mapping.
#[derive(Debug, PartialEq, Eq)]
pub enum VmaKind {
    /// Private anonymous memory, the heap among it.
    Anon,
    /// The main thread's stack.
    Stack,
    /// A private mapping of a file: pages of it that were written are anonymous memory.
    FilePrivate(MappedFile),
    /// A shared mapping of a file. It can be writable only with [`MappedFile::reopen`].
    FileShared(MappedFile),
    /// The vDSO or its data pages, which the target's kernel provides.
    Special,
    /// Shared memory that only the tree has.
    Segment {
        /// Its number in the root's manifest.
        segment: u32,
        /// Where in it the mapping starts, in pages.
        page_offset: u64,
    },
    /// A writable shared mapping of a file.
    Held {
        /// The open file that it maps.
        file: HomeFile,
        /// Who else writes to the file.
        writers: Writers,
        /// Where in it the mapping starts, in pages.
        page_offset: u64,
    },
    /// The queues of an io_uring instance.
    IoUring {
        /// The process's descriptor for it.
        fd: u32,
        /// Which of its parts is mapped, as an offset in pages.
        page_offset: u64,
    },
}

/// A mapping.
#[derive(Debug, PartialEq, Eq)]
pub struct Vma {
    /// Its first byte.
    pub start: u64,
    /// The first byte after it.
    pub end: u64,
    /// The protection of a mapping, and its `madvise` hints.
    pub flags: VmaFlags,
    /// The backing of a mapping.
    pub kind: VmaKind,
}

impl Vma {
    /// Whether its pages are anonymous from the beginning: an absent page of it reads as zeros.
    pub fn is_anon(&self) -> bool {
        matches!(self.kind, VmaKind::Anon | VmaKind::Stack)
    }

    /// Whether a pagemap can have pages of it.
    pub fn has_pagemap(&self) -> bool {
        match self.kind {
            VmaKind::Anon => !self.flags.contains(VmaFlags::DROPPABLE),
            VmaKind::Stack | VmaKind::FilePrivate(_) => true,
            VmaKind::FileShared(_)
            | VmaKind::Special
            | VmaKind::Segment { .. }
            | VmaKind::Held { .. }
            | VmaKind::IoUring { .. } => false,
        }
    }

    /// The part of it from `start` to `end`, which must lie within it.
    pub(crate) fn slice(&self, start: u64, end: u64) -> Result<Self, TryReserveError> {
        let shift = start.saturating_sub(self.start) / PAGE_LEN;
        let moved = |file: &MappedFile| {
            let mut file = file.try_clone()?;
            file.page_offset = file.page_offset.saturating_add(shift);
            Ok::<_, TryReserveError>(file)
        };
        let kind = match &self.kind {
            VmaKind::Anon => VmaKind::Anon,
            VmaKind::Stack => VmaKind::Stack,
            VmaKind::FilePrivate(file) => VmaKind::FilePrivate(moved(file)?),
            VmaKind::FileShared(file) => VmaKind::FileShared(moved(file)?),
            VmaKind::Special => VmaKind::Special,
            VmaKind::Held { file, writers, page_offset } => VmaKind::Held {
                file: *file,
                writers: *writers,
                page_offset: page_offset.saturating_add(shift),
            },
            VmaKind::IoUring { fd, page_offset } => {
                VmaKind::IoUring { fd: *fd, page_offset: page_offset.saturating_add(shift) }
            }
            VmaKind::Segment { segment, page_offset } => VmaKind::Segment {
                segment: *segment,
                page_offset: page_offset.saturating_add(shift),
            },
        };
        Ok(Self { start, end, flags: self.flags, kind })
    }
}

/// All mappings of a process, ascending, none overlapping another.
#[derive(Debug, PartialEq, Eq, Default)]
pub struct Vmas(pub Vec<Vma>);

impl Record for Vmas {
    const KIND: Kind = Kind::Vmas;
    const VERSION: u16 = 3;

    fn check(&self) -> Result<(), Field> {
        check_vmas(&self.0)
    }

    fn encode(&self, out: &mut Writer) -> Result<(), EncodeError> {
        encode_vmas(&self.0, out)
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self(decode_vmas(reader)?))
    }
}

/// Whether these spans (start, end) are of whole pages in the user's half, and none begins before
/// the end of the one before.
pub(super) fn are_ascending(spans: impl IntoIterator<Item = (u64, u64)>) -> bool {
    let mut end_last = 0;
    spans.into_iter().all(|(start, end)| {
        let aligned = start % PAGE_LEN == 0 && end % PAGE_LEN == 0;
        let ordered = end_last <= start && start < end;
        end_last = end;
        aligned && ordered && end <= ADDRESS_MAX
    })
}

/// Checks a list of mappings.
pub(super) fn check_vmas(vmas: &[Vma]) -> Result<(), Field> {
    if !are_ascending(vmas.iter().map(|vma| (vma.start, vma.end))) {
        return Err(Field::Vma);
    }
    for vma in vmas {
        let pages = (vma.end - vma.start) / PAGE_LEN;
        match &vma.kind {
            VmaKind::FilePrivate(MappedFile { page_offset, .. })
            | VmaKind::FileShared(MappedFile { page_offset, .. })
            | VmaKind::Segment { page_offset, .. }
            | VmaKind::Held { page_offset, .. }
            | VmaKind::IoUring { page_offset, .. } => {
                let end = page_offset.checked_add(pages).ok_or(Field::Vma)?;
                if end > u64::MAX / PAGE_LEN {
                    return Err(Field::Vma);
                }
            }
            VmaKind::Anon | VmaKind::Stack | VmaKind::Special => {}
        }
        let shared = matches!(vma.kind, VmaKind::FileShared(MappedFile { reopen: None, .. }));
        if shared && vma.flags.contains(VmaFlags::WRITE) {
            return Err(Field::Flags);
        }
    }
    Ok(())
}

/// Appends a list of mappings.
pub(crate) fn encode_vmas(vmas: &[Vma], out: &mut Writer) -> Result<(), EncodeError> {
    out.count(vmas.len(), VMAS_MAX, Field::Vma)?;
    for vma in vmas {
        out.u64(vma.start)?;
        out.u64(vma.end)?;
        out.u32(vma.flags.bits())?;
        let (number, file) = match &vma.kind {
            VmaKind::Anon => (1, None),
            VmaKind::FilePrivate(file) if file.reopen.is_some() => (9, Some(file)),
            VmaKind::FileShared(file) if file.reopen.is_some() => (10, Some(file)),
            VmaKind::FilePrivate(file) => (2, Some(file)),
            VmaKind::Stack => (3, None),
            VmaKind::Special => (4, None),
            VmaKind::FileShared(file) => (5, Some(file)),
            VmaKind::Segment { .. } => (6, None),
            VmaKind::Held { .. } => (7, None),
            VmaKind::IoUring { .. } => (8, None),
        };
        out.u8(number)?;
        if let VmaKind::Segment { segment: number, page_offset }
        | VmaKind::IoUring { fd: number, page_offset } = vma.kind
        {
            out.u32(number)?;
            out.u64(page_offset)?;
        }
        if let VmaKind::Held { file, writers, page_offset } = vma.kind {
            HomeFile::encode(Some(file), out)?;
            out.u8(match writers {
                Writers::OnlyTree => 0,
                Writers::Contested => 1,
                Writers::Uncached => 2,
            })?;
            out.u64(page_offset)?;
        }
        if let Some(file) = file {
            encode_path(&file.path, out)?;
            out.u64(file.page_offset)?;
            out.u64(file.dev)?;
            file.inode.encode(out)?;
            HomeFile::encode(file.open, out)?;
            if let Some(Reopen { id, flags }) = file.reopen {
                out.u64(id)?;
                out.u32(flags)?;
            }
        }
    }
    Ok(())
}

/// Takes a list of mappings; the caller checks how they lie.
pub(crate) fn decode_vmas(reader: &mut Reader<'_>) -> Result<Vec<Vma>, DecodeError> {
    reader.list(VMAS_MAX, 21, Field::Vma, |reader| {
        Ok(Vma {
            start: reader.u64()?,
            end: reader.u64()?,
            flags: VmaFlags::from_bits(reader.u32()?).ok_or(DecodeError::Unknown(Field::Flags))?,
            kind: match reader.u8()? {
                1 => VmaKind::Anon,
                2 => VmaKind::FilePrivate(mapped_file(reader)?),
                3 => VmaKind::Stack,
                4 => VmaKind::Special,
                5 => VmaKind::FileShared(mapped_file(reader)?),
                6 => VmaKind::Segment { segment: reader.u32()?, page_offset: reader.u64()? },
                7 => VmaKind::Held {
                    file: HomeFile::decode(reader)?.ok_or(DecodeError::Bound(Field::Vma))?,
                    writers: match reader.u8()? {
                        0 => Writers::OnlyTree,
                        1 => Writers::Contested,
                        2 => Writers::Uncached,
                        _ => return Err(DecodeError::Unknown(Field::VmaKind)),
                    },
                    page_offset: reader.u64()?,
                },
                8 => VmaKind::IoUring { fd: reader.u32()?, page_offset: reader.u64()? },
                9 => VmaKind::FilePrivate(reopened_file(reader)?),
                10 => VmaKind::FileShared(reopened_file(reader)?),
                _ => return Err(DecodeError::Unknown(Field::VmaKind)),
            },
        })
    })
}

fn mapped_file(reader: &mut Reader<'_>) -> Result<MappedFile, DecodeError> {
    Ok(MappedFile {
        path: path(reader)?,
        page_offset: reader.u64()?,
        dev: reader.u64()?,
        inode: Inode::decode(reader)?,
        open: HomeFile::decode(reader)?,
        reopen: None,
    })
}

fn reopened_file(reader: &mut Reader<'_>) -> Result<MappedFile, DecodeError> {
    let file = mapped_file(reader)?;
    Ok(MappedFile { reopen: Some(Reopen { id: reader.u64()?, flags: reader.u32()? }), ..file })
}
