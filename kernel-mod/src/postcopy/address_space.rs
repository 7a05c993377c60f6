//! The interface through which a migration transfers an address space.
//!
//! ```text
//!                        source           target
//!  before the freeze     create_source    create_target, Target::insert
//!  process frozen        open_source      Target::insert, Target::copy, Target::fetch_hot
//!  process resumed       settle_source    Target::start
//!  move cancelled        drop_source      drop the Target
//! ```
//!
//! Every attempt to move needs a new source and target, because pages that were fetched during a
//! freeze become stale as soon as the process is thawed.

use alloc::sync::Arc;
use core::{sync::atomic::Ordering, time::Duration};

use kapi::{
    alloc::boxed,
    clock,
    mm::{evict::Process, Mm},
    wait::{Mode, Waited},
    Errno, Result,
};
use netproto::{Slot, SpaceId};
use vm_remote::run::RunSet;
pub(crate) use vm_remote::source::Release;

use super::{
    get, hot,
    insert::{insert, RangeKind},
    stats,
    target::TargetSpace,
};

/// Keeps an address space for the node `target`, whose requests get the reply "busy" until
/// [`open_source`]. `on_release` runs once, on a workqueue, just before the reference to `mm` is
/// dropped. With `swappable`, remote swap may evict its pages in the meantime.
pub(crate) fn create_source(
    mm: Mm,
    swappable: Option<Process>,
    target: Slot,
    on_release: impl FnOnce(Release) + Send + 'static,
) -> Result<SpaceId> {
    let sources = &get()?.sources;
    let id = sources.add(mm, swappable, target, boxed(on_release)?)?;
    if !super::wire::is_up(target) {
        // The peer-down event may have come before the registration, and missed this entry.
        sources.peer_down(target);
        return Err(Errno::EHOSTDOWN);
    }
    Ok(id)
}

/// Passes to `take` the processes whose memory is kept for a target and may be swapped out.
///
/// No task that remote swap would look at uses these address spaces. They must stay evictable all
/// the same: serving a page that is swapped to a third node brings it back here, where it remains
/// until the target has all pages. Otherwise a move would exhaust the memory of its source.
///
/// Fails with `EAGAIN` if the list cannot be read without waiting.
pub(crate) fn each_swappable_source(take: impl FnMut(Process)) -> Result {
    get().map_or(Ok(()), |postcopy| postcopy.sources.each_swappable(take))
}

/// Starts serving pages. The process must be frozen, and may be thawed only if the move fails.
pub(crate) fn open_source(id: SpaceId) -> Result {
    get()?.sources.open(id)
}

/// Records that the process runs on the target, and can never resume with this address space.
pub(crate) fn settle_source(id: SpaceId) {
    if let Ok(postcopy) = get() {
        postcopy.sources.settle(id);
    }
}

/// Releases the address space of a cancelled move. Further requests get the reply "gone".
pub(crate) fn drop_source(id: SpaceId) {
    if let Ok(postcopy) = get() {
        postcopy.sources.cancel(id);
    }
}

/// Briefly leaves the link and the CPUs of both nodes to a job that is being frozen for a move.
/// Priorities cannot do that alone, because a node receives its datagrams in one queue.
pub(crate) fn pause_streams() {
    if let Some(postcopy) = get().ok().filter(|it| it.sources.count() != 0) {
        stats::STREAM_PAUSES.add(1);
        postcopy.server.pause_streams();
    }
}

/// Ends the pause early. Does not sleep.
pub(crate) fn resume_streams() {
    if let Ok(postcopy) = get() {
        postcopy.server.resume_streams();
    }
}

/// Waits up to `limit` until the address spaces that were released have been dropped.
pub(crate) fn wait_for_dropped(limit: Duration) {
    if let Ok(postcopy) = get() {
        postcopy.sources.wait_for_released(limit);
    }
}

/// How many pages this node has served to targets, in any form.
pub(crate) fn pages_served() -> u64 {
    use stats::{SERVED_CACHED, SERVED_DATA, SERVED_HELD, SERVED_ZERO};
    [&SERVED_DATA, &SERVED_ZERO, &SERVED_CACHED, &SERVED_HELD].iter().map(|it| it.get()).sum()
}

/// The progress of a transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TransferStatus {
    /// The number of remote pages that have been inserted.
    pub(crate) inserted: u64,
    /// How many of them have been neither fetched nor unmapped.
    pub(crate) outstanding: u64,
    /// Whether the outstanding pages can no longer be fetched.
    pub(crate) lost: bool,
}

/// The address space of an incoming process. Dropping this before [`Self::start`] abandons the
/// transfer; dropping it later does not affect it.
pub(crate) struct Target {
    space: Arc<TargetSpace>,
}

/// Prepares to fetch the address space `id` from `source`.
pub(crate) fn create_target(source: Slot, id: SpaceId) -> Result<Target> {
    Ok(Target { space: get()?.targets.add(source, id)? })
}

impl Target {
    /// Inserts remote pages into unpopulated anonymous memory, and returns how many were new. Fails
    /// with `EBUSY` if the range contains a local page.
    pub(crate) fn insert(&self, mm: &Mm, start: u64, pages: u64) -> Result<u64> {
        insert(get()?, &self.space, mm, start, pages, RangeKind::Anon)
    }

    /// Like [`Self::insert`], but uses huge pages where no part has been inserted yet, if possible.
    pub(crate) fn insert_huge(&self, mm: &Mm, start: u64, pages: u64) -> Result<u64> {
        insert(get()?, &self.space, mm, start, pages, RangeKind::AnonHuge)
    }

    /// Like [`Self::insert`], but replaces pages of a private file mapping. Fails with `EINVAL`
    /// unless [`Mm::has_file_device_pages`].
    pub(crate) fn replace(&self, mm: &Mm, start: u64, pages: u64) -> Result<u64> {
        insert(get()?, &self.space, mm, start, pages, RangeKind::PrivateFile)
    }

    /// Fetches `pages` of a frozen process, which were not inserted, and passes each to `write`
    /// with its number. Fails unless all arrive. The tree has `processes` processes.
    pub(crate) fn copy(
        &self,
        pages: &RunSet,
        processes: usize,
        write: impl FnMut(u64, &[u8]) -> Result,
    ) -> Result {
        hot::copy(&get()?.fetches, &self.space, pages, processes, write)
    }

    /// Fetches the ascending `pages` of a frozen process, as far as a short time allows. Its tree
    /// has `processes` processes.
    pub(crate) fn fetch_hot(&self, pages: &[u64], processes: usize) {
        let Some(postcopy) = get().ok().filter(|_| !pages.is_empty()) else { return };
        let began_ns = clock::now_ns();
        match hot::fetch(&postcopy.fetches, &self.space, pages, processes) {
            Ok(()) => self.space.grant_head_start(),
            Err(errno) => log::debug!("cannot fetch all of {} hot pages: {errno}", pages.len()),
        }
        stats::HOT_WAIT_US.add((clock::now_ns() - began_ns) / 1000);
    }

    /// Starts the stream when the process resumes. Fails with `EIO` if the memory is already lost.
    pub(crate) fn start(&self) -> Result {
        self.space.record_resume();
        if !self.space.state(|state| state.run()) {
            return Err(Errno::EIO);
        }
        get()?.targets.enqueue(self.space.handle);
        Ok(())
    }

    /// The node that has the outstanding pages.
    pub(crate) fn source(&self) -> Slot {
        self.space.source
    }

    pub(crate) fn stat(&self) -> TransferStatus {
        let outstanding = get().map_or(0, |postcopy| self.outstanding(postcopy));
        TransferStatus {
            inserted: self.space.inserted.load(Ordering::Relaxed),
            outstanding,
            lost: self.space.is_lost(),
        }
    }

    // After the transfer has finished, the handle's counter may belong to another address space.
    fn outstanding(&self, postcopy: &super::Postcopy) -> u64 {
        if self.is_finished() {
            return 0;
        }
        postcopy.targets.outstanding(self.space.handle)
    }

    fn is_finished(&self) -> bool {
        self.space.state(|state| state.phase()) == vm_remote::target::Phase::Finished
    }

    /// Waits until no page is outstanding. Fails with `ETIMEDOUT`, with `EIO` if pages were lost,
    /// or with `ERESTARTSYS` on a fatal signal.
    pub(crate) fn wait_complete(&self, timeout: Duration) -> Result {
        let postcopy = get()?;
        let ready = || self.is_finished() || self.space.is_lost();
        match postcopy.targets.changed.wait(Mode::Killable, Some(timeout), ready)? {
            Waited::TimedOut => Err(Errno::ETIMEDOUT),
            Waited::Ready if self.space.is_lost() => Err(Errno::EIO),
            Waited::Ready => Ok(()),
        }
    }
}

impl Drop for Target {
    fn drop(&mut self) {
        self.space.state(|state| state.abandon());
        if let Ok(postcopy) = get() {
            if postcopy.targets.has_work(&self.space) {
                postcopy.targets.enqueue(self.space.handle);
            }
        }
    }
}
