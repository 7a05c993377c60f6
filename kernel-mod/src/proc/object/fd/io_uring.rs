//! io_uring(7). An instance moves while it has no requests in flight, as that of libuv has whenever
//! its thread is outside `io_uring_enter`. Its mappings are made once the descriptors are in place.
//!
//! The threads of io_uring do not move. The target's kernel starts workers when it needs them, and
//! a polling thread with its instance. See [`sched_migrate::guard`] for why only a home has that.

use alloc::vec::Vec;

use ckpt::{
    limits::SHARED_LEN_MAX,
    object::{
        fd::{
            io_uring::{IoUring, Settings, CLUSTER_VERSION, KNOWN_FLAGS, NO_ISSUER, SQPOLL},
            FileKind, Files,
        },
        vma::{Vma, VmaKind},
    },
    Bytes,
};
use kapi::{
    alloc::{collected, zeroed_vec},
    fd::{file_ref::FileRef, io_uring::Ring},
    mm::vm_flags,
    task::{current::CurrentTask, syscall_guard::Hooked, Fd, Mapping},
    Errno, Result,
};
use netproto::JobId;
use sched_migrate::{eligible::Fact, table::Table};

use super::{is_named, Holder, ObjectKind, Refusal};
use crate::{
    job,
    proc::{
        object::layout,
        types::{
            process::{Outline, ProcessSnapshot},
            tree::{Member, ProcessTree},
        },
    },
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
    if ring.flags & !KNOWN_FLAGS != 0 {
        return Err(Refusal::Blocked(Fact::IoUringState));
    }
    let described = IoUring {
        flags: file.info().flags,
        setup_flags: ring.flags,
        sq_entries: ring.sq_entries,
        cq_entries: ring.cq_entries,
        sq_head: ring.sq_head,
        cq_tail: ring.cq_tail,
        memory: Bytes::from(memory),
        settings: settings(holder, file, &ring)?,
    };
    if !described.is_basic() && holder.tree.reader_version < CLUSTER_VERSION {
        return Err(Refusal::Blocked(Fact::IoUringRelease));
    }
    Ok(FileKind::IoUring(described))
}

fn settings(
    Holder { member, tree }: Holder<'_>,
    file: &FileRef,
    ring: &Ring,
) -> core::result::Result<Settings, Refusal> {
    const FOREIGN: Refusal = Refusal::Blocked(Fact::IoUringThread);
    let threads = || member.threads.iter();
    let issuer_in = |process: &Member| {
        let found = process.threads.iter().find(|(_, it)| it.identity() as u64 == ring.issuer);
        found.map(|(id, _)| id.0)
    };
    let has_it = |it: &Member| {
        it.snapshot.outline.fds.iter().any(|fd| fd.file.identity() == file.identity())
    };
    let issuer = match issuer_in(member) {
        _ if ring.issuer == 0 => 0,
        Some(id) => id,
        None if tree.all.iter().any(|it| issuer_in(it).is_some() && has_it(it)) => {
            return Err(FOREIGN)
        }
        None => NO_ISSUER,
    };
    let poll_cpu = match ring.flags & SQPOLL != 0 && !ring.lacks_poller {
        true => member.task.poller_cpu(file).ok_or(FOREIGN)?,
        false => ring.poll_cpu,
    };
    let registered = threads().flat_map(|(id, thread)| {
        let of_ring = thread.registered_rings().filter(|(_, it)| *it == file.identity());
        of_ring.map(|(index, _)| Ok((*id, index)))
    });
    Ok(Settings {
        poll_idle_ms: ring.poll_idle_ms,
        poll_cpu,
        issuer,
        uses_boot_time: ring.uses_boot_time != 0,
        workers_max: ring.workers_max,
        registered: collected(registered)?,
    })
}

/// The blocker of a process with a polling thread or a registration that no description covers.
#[inline(never)]
pub(super) fn stray_use(tree: &ProcessTree, member: &Member) -> Option<Fact> {
    let outline = &member.snapshot.outline;
    let own = || {
        let files = outline.fds.iter().map(|it| &it.file);
        files.filter(|it| tree.sharing.is_first_holder(member, it))
    };
    let mut registered = member.threads.iter().flat_map(|(_, it)| it.registered_rings());
    if registered.any(|(_, ring)| !own().any(|it| it.identity() == ring)) {
        return Some(Fact::IoUringContext);
    }
    if outline.facts.pollers == 0 {
        return None;
    }
    let mut pollers = Table::new();
    for file in own().filter(|it| (KIND.matches)(it, &it.info())) {
        // An instance that cannot be read is a blocker by itself once the tree is frozen.
        let poller = file.ring(&mut []).ok()?.poller;
        if poller != 0 && pollers.insert(poller, ()).is_err() {
            return Some(Fact::IoUringContext);
        }
    }
    (pollers.len() < outline.facts.pollers as usize).then_some(Fact::IoUringContext)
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

/// Whether the file is an instance.
pub(crate) fn is_instance(file: &FileRef) -> bool {
    (KIND.matches)(file, &file.info())
}

/// The kind of a mapping, if it is one of those.
pub(crate) fn mapping(snapshot: &ProcessSnapshot, mapping: &Mapping) -> Option<VmaKind> {
    let fd = *snapshot.ring_fds.get(mapping.start)?;
    Some(VmaKind::IoUring { fd, page_offset: mapping.page_off })
}

/// Whether the job's instances get no polling thread on this node.
pub(crate) fn omits_pollers(job: JobId) -> Result<bool> {
    Ok(!matches!(job::lock()?.jobs.get(job)?.hooked(), None | Some(Hooked::Hiding)))
}

/// Fills the instance that the restorer has created. The caller acts with the credentials of the
/// process, while a polling thread has inherited those of the restore helper.
pub(crate) fn fill(
    current: &CurrentTask,
    file: FileRef,
    ring: &IoUring,
    nice: i32,
) -> Result<FileRef> {
    let IoUring { setup_flags: flags, sq_head, cq_tail, .. } = *ring;
    let Settings { poll_idle_ms, poll_cpu, .. } = ring.settings;
    let state = Ring { flags, sq_head, cq_tail, poll_idle_ms, poll_cpu, ..Ring::default() };
    current.adopt_poller(&file, nice)?;
    file.set_ring(&state, &ring.memory).map(|()| file)
}

/// Sets the issuers once all threads exist, and adds the instances that are still to be enabled.
#[inline(never)]
pub(crate) fn finish(current: &CurrentTask, files: &Files, disabled: &mut Vec<FileRef>) -> Result {
    for (fd, ring) in files.rings().filter(|(_, it)| it.is_enabled_late()) {
        let file = FileRef::of_fd(fd as i32)?;
        current.set_ring_issuer(&file, Some(ring.settings.issuer).filter(|it| *it != NO_ISSUER))?;
        disabled.try_reserve(1)?;
        disabled.push(file);
    }
    Ok(())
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
