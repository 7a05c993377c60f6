//! The source of a restore that has no peer: a checkpoint file, from which each process reads all
//! of its pages before it runs. They are thus charged to the job's cgroup.

use alloc::vec::Vec;
use core::{
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use ckpt::object::vma::{Vma, VmaFlags};
use holon_uapi::restore::{Extent, ZEROS};
use kapi::{
    alloc::zeroed_vec, fd::file_ref::FileRef, lock_class, mm::Mm, task::current::CurrentTask,
    wait::Mode, Errno, Result, SpinLock, WaitQueue,
};
use sched_migrate::Failure;

/// The most bytes of one read, between which a fatal signal is noticed.
const STEP_LEN: u64 = 2 << 20;
/// The size of the buffer for pages that the process cannot write.
const BUFFER_LEN: u64 = 64 << 10;

/// Whether the processes run.
pub(crate) type Outcome = core::result::Result<(), Failure>;

/// A checkpoint that is being restored.
pub(crate) struct Checkpoint {
    file: FileRef,
    /// Ordered by process.
    extents: Vec<Extent>,
    pub(crate) pages: u64,
    /// Its images are untrusted: see [`super::confined`].
    pub(crate) is_confined: bool,
    filled_bytes: AtomicU64,
    outcome: SpinLock<Option<Outcome>>,
    decided: WaitQueue,
}

impl Checkpoint {
    pub(crate) fn new(file: FileRef, extents: Vec<Extent>, is_confined: bool) -> Result<Self> {
        if !extents.is_sorted_by_key(|it| it.member) {
            return Err(Errno::EINVAL);
        }
        Ok(Self {
            file,
            pages: extents.iter().map(|it| u64::from(it.pages)).sum(),
            extents,
            is_confined,
            filled_bytes: AtomicU64::new(0),
            outcome: SpinLock::new(lock_class!(c"holon-checkpoint"), None)?,
            decided: WaitQueue::new()?,
        })
    }

    pub(crate) fn filled_bytes(&self) -> u64 {
        self.filled_bytes.load(Ordering::Relaxed)
    }

    /// Reports that the processes have been released or killed.
    pub(crate) fn finish(&self, outcome: Outcome) {
        *self.outcome.lock() = Some(outcome);
        self.decided.wake_all();
    }

    /// Waits for [`Self::finish`]. Returns `None` after a timeout.
    pub(crate) fn wait(&self, timeout: Duration) -> Result<Option<Outcome>> {
        self.decided.wait(Mode::Killable, Some(timeout), || self.outcome.lock().is_some())?;
        Ok(*self.outcome.lock())
    }

    /// Fills the address space of the caller, which is the process with the index `member`.
    #[inline(never)]
    pub(super) fn fill(&self, current: &CurrentTask, member: usize, vmas: &[Vma]) -> Result {
        let first = self.extents.partition_point(|it| (it.member as usize) < member);
        let mut buffer = zeroed_vec(BUFFER_LEN as usize)?;
        for extent in self.extents[first..].iter().take_while(|it| it.member as usize == member) {
            let (start, len) = (extent.address, u64::from(extent.pages) * Mm::PAGE);
            let vma = vmas
                .get(vmas.partition_point(|vma| vma.end <= start))
                .filter(|vma| vma.has_pagemap() && vma.start <= start && len <= vma.end - start)
                .ok_or(Errno::EINVAL)?;
            let is_writable = vma.flags.intersects(VmaFlags::WRITE | VmaFlags::WAS_WRITABLE);
            let is_direct = is_writable && extent.position != ZEROS;
            let step = if is_direct { STEP_LEN } else { BUFFER_LEN };
            for done in (0..len).step_by(step as usize) {
                if kapi::thread::fatal_signal_pending() {
                    return Err(Errno::EINTR);
                }
                let (position, len) = (extent.position.saturating_add(done), step.min(len - done));
                match is_direct {
                    true => current.fill_from(&self.file, position, start + done, len)?,
                    false => {
                        self.copy(current, position, start + done, &mut buffer[..len as usize])?
                    }
                }
                self.filled_bytes.fetch_add(len, Ordering::Relaxed);
            }
        }
        Ok(())
    }

    fn copy(&self, current: &CurrentTask, position: u64, to: u64, buffer: &mut [u8]) -> Result {
        match position {
            ZEROS => buffer.fill(0),
            _ => self.file.read_exact_at(position, buffer)?,
        }
        current.write_code(to, buffer)
    }
}
