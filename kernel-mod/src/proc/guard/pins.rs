//! Finds out whether a call would leave the caller's tree with objects that cannot move.

use ckpt::limits::{FDS_MAX, THREADS_MAX, VMAS_MAX};
use kapi::{
    alloc::collected,
    fd::file_ref::FileRef,
    mm::{evict::WeakMm, Mm},
    task::{relatives::Relative, syscall_guard, Fd, Task},
    Errno, Result,
};
use sched_migrate::{
    guard::{DescriptorChange, SHARED_LEN_MAX},
    table::Table,
};

use super::caller::processes_of_tree;
use crate::{
    job,
    proc::object::fd::{epoll, io_uring, own_memory},
};

/// See [`sched_migrate::guard::Caller::is_pinned_by`].
#[inline(never)]
pub(super) fn is_pinned_by(change: DescriptorChange) -> Result<bool> {
    let open = |fd| FileRef::of_fd(fd as i32);
    // Only the process whose memory it is can open such a file again.
    let is_memory = |file: &FileRef| own_memory::applies_to(file, &file.info());
    let fds = || Task::current()?.fds(FDS_MAX);
    Ok(match change {
        // An entry does not record whose signals it waits for.
        DescriptorChange::Watch(fd) => epoll::is_signalfd(&open(fd)?) && shares_epoll()?,
        DescriptorChange::Pass(fd) => {
            let has_watcher = || processes_of_tree().iter().any(|it| it.task.watches_signals());
            open(fd).map(|file| is_memory(&file) || epoll::is_instance(&file) && has_watcher())?
        }
        DescriptorChange::Close(first, last) => {
            // The child of a `vfork` is about to give up its parent's mappings.
            (first != last || io_uring::is_instance(&open(first)?))
                && !syscall_guard::is_vfork_child()
                && loses_ring(&fds()?, &|fd| (first..=last).contains(&fd))?
        }
        DescriptorChange::Fork => fds()?.iter().any(|it| is_memory(&it.file)),
        DescriptorChange::Exec => fds()?.iter().any(|it| !it.cloexec && is_memory(&it.file)),
    })
}

/// Whether another process of the caller's tree has one of its epoll instances.
#[inline(never)]
fn shares_epoll() -> Result<bool> {
    let (own, mut instances) = (Task::current()?, Table::new());
    for fd in own.fds(FDS_MAX)?.iter().filter(|it| epoll::is_instance(&it.file)) {
        instances.insert(fd.file.identity(), ())?;
    }
    let is_shared = |fd: &Fd| instances.get(fd.file.identity()).is_some();
    let mut others =
        processes_of_tree().into_iter().filter(|it| it.task.identity() != own.identity());
    Ok(others.any(|it| it.task.fds(FDS_MAX).unwrap_or_default().iter().any(is_shared)))
}

/// Whether the caller closes its last descriptor for an io_uring instance that it has mapped or
/// registered.
#[inline(never)]
fn loses_ring(fds: &[Fd], closes: &dyn Fn(u32) -> bool) -> Result<bool> {
    let is_kept = |ring| fds.iter().any(|it| !closes(it.fd) && it.file.identity() == ring);
    let rings = fds.iter().filter(|it| closes(it.fd) && io_uring::is_instance(&it.file));
    let lost = collected(rings.map(|it| it.file.identity()).filter(|it| !is_kept(*it)).map(Ok))?;
    if lost.is_empty() {
        return Ok(false);
    }
    let mappings = Mm::current().ok_or(Errno::ESRCH)?.vmas(VMAS_MAX)?;
    let threads = Task::current()?.relatives(THREADS_MAX)?;
    let registered = threads.iter().flat_map(|it| it.task.registered_rings()).map(|(_, it)| it);
    let mapped = mappings.iter().flat_map(|it| &it.file).map(FileRef::identity);
    let is_used = mapped.chain(registered).any(|it| lost.contains(&it));
    Ok(is_used)
}

/// See [`sched_migrate::guard::Caller::reserve_shared`]. Adding up a tree's memory for each of many
/// mappings would take quadratic time, so the room is remembered until another process needs some.
#[inline(never)]
pub(super) fn reserve_shared(len: u64) -> Result<bool> {
    let space = WeakMm::of(&Mm::current().ok_or(Errno::ESRCH)?);
    let swap = |new| -> Result<_> {
        let mut tables = job::lock()?;
        let id = tables.jobs.current().ok_or(Errno::ESRCH)?.0.id;
        Ok(core::mem::replace(&mut tables.jobs.get_mut(id)?.shared_room, new))
    };
    let room = match swap(None)? {
        Some((last, room)) if last.id() == space.id() && room >= len => room,
        _ => SHARED_LEN_MAX.saturating_sub(shared_len()?),
    };
    room.checked_sub(len).map_or(Ok(false), |left| swap(Some((space, left))).map(|_| true))
}

/// The bytes of anonymous shared memory of this node that the caller's tree maps.
#[inline(never)]
fn shared_len() -> Result<u64> {
    let mut lengths = Table::new();
    for Relative { task, .. } in processes_of_tree() {
        let mappings = task.mm().and_then(|mm| mm.vmas(VMAS_MAX)).unwrap_or_default();
        for file in mappings.iter().flat_map(|it| &it.file).filter(|it| it.is_segment()) {
            lengths.insert(file.identity(), file.info().size)?;
        }
    }
    Ok(lengths.iter().map(|(_, len)| *len).sum())
}
