//! io_uring(7). An instance moves while it has no requests in flight, as that of libuv has whenever
//! its thread is outside `io_uring_enter`. Its mappings are made once the descriptors are in place.

use ckpt::{
    limits::SHARED_LEN_MAX,
    object::{
        fd::{io_uring::IoUring, FileKind},
        vma::{Vma, VmaKind},
    },
    Bytes,
};
use kapi::{
    alloc::zeroed_vec,
    fd::file_ref::FileRef,
    mm::vm_flags,
    task::{current::CurrentTask, Fd, Mapping},
    Errno, Result,
};
use sched_migrate::{eligible::Fact, table::Table};

use super::{is_named, Holder, ObjectKind, Refusal};
use crate::proc::{
    object::layout,
    types::process::{Outline, ProcessSnapshot},
};

/// `IORING_OFF_SQ_RING`, `IORING_OFF_CQ_RING` and `IORING_OFF_SQES`, in pages.
const REGIONS: [u64; 3] = [0, 0x8000, 0x1_0000];

pub(super) static KIND: ObjectKind = ObjectKind {
    matches: |file, info| is_named(file, info, b"[io_uring]"),
    shared: Fact::IoUring,
    describe,
};

fn describe(holder: Holder<'_>, file: &FileRef) -> core::result::Result<FileKind, Refusal> {
    let refusal = |errno| match errno {
        // The requests of a running process may have completed by the time that it is frozen.
        Errno::EBUSY if holder.tree.is_frozen => Refusal::Blocked(Fact::IoUringBusy),
        Errno::EOPNOTSUPP => Refusal::Blocked(Fact::IoUringState),
        other => Refusal::Failed(other),
    };
    let len = file.ring(&mut []).map_err(refusal)?.len as usize;
    if len.max(holder.tree.sharing.ring_bytes) > SHARED_LEN_MAX {
        return Err(Refusal::Blocked(Fact::IoUringState));
    }
    let mut memory = zeroed_vec(len)?;
    let ring = file.ring(&mut memory).map_err(refusal)?;
    Ok(FileKind::IoUring(IoUring {
        flags: file.info().flags,
        setup_flags: ring.flags,
        sq_entries: ring.sq_entries,
        cq_entries: ring.cq_entries,
        sq_head: ring.sq_head,
        cq_tail: ring.cq_tail,
        memory: Bytes::from(memory),
    }))
}

/// Finds the descriptor for each mapping of an instance. A mapping without one cannot move.
pub(crate) fn descriptors(outline: &Outline, mappings: &[Mapping]) -> Result<Table<u64, u32>> {
    let mut found = Table::new();
    // io_uring maps a region from its beginning, so the rest of a split mapping cannot be restored.
    let is_whole =
        |it: &&Mapping| it.flags & vm_flags::SHARED != 0 && REGIONS.contains(&it.page_off);
    for mapping in mappings.iter().filter(is_whole) {
        let file = mapping.file.as_ref().filter(|file| (KIND.matches)(file, &file.info()));
        let is_its = |fd: &&Fd| file.is_some_and(|file| file.identity() == fd.file.identity());
        if let Some(fd) = file.and_then(|_| outline.fds.iter().find(is_its)) {
            found.insert(mapping.start, fd.fd)?;
        }
    }
    Ok(found)
}

/// The kind of a mapping, if it is one of those.
pub(crate) fn mapping(snapshot: &ProcessSnapshot, mapping: &Mapping) -> Option<VmaKind> {
    let fd = *snapshot.ring_fds.get(mapping.start)?;
    Some(VmaKind::IoUring { fd, page_offset: mapping.page_off })
}

/// Fills the instance that the restorer has created.
pub(crate) fn fill(file: FileRef, ring: &IoUring) -> Result<FileRef> {
    file.set_ring(ring.sq_head, ring.cq_tail, &ring.memory).map(|()| file)
}

/// Replaces the placeholders of the calling process's mappings of instances.
pub(crate) fn map_all(current: &CurrentTask, vmas: &[Vma]) -> Result {
    for vma in vmas {
        let VmaKind::IoUring { fd, page_offset } = vma.kind else { continue };
        let (file, len) = (FileRef::of_fd(fd as i32)?, vma.end - vma.start);
        current.unmap(vma.start, len)?;
        current.map_ring(&file, vma.start, len, vma.flags.protection(), page_offset)?;
        if layout::hints(vma) != 0 {
            current.hint(vma.start, vma.end, layout::hints(vma))?;
        }
    }
    Ok(())
}
