//! Writes, and the writeback of dirty pages. A write of up to 1 MiB is staged at home in chunks and
//! then executed as one, so that no other append lands inside it. Only its last chunk waits for a
//! reply.

use core::sync::atomic::{AtomicU32, Ordering};

use kapi::{
    alloc::zeroed_vec,
    fd::proxy::Buffers,
    fs::client::{PageRun, PAGE_RUNS_MAX},
    wait::{Mode, WaitQueue},
    Errno, Result,
};
use netproto::{
    limits::CHUNK_LEN_MAX,
    msg::fs::{transfer, Op, STAGED_MAX, STAGED_WRITES_MAX},
};

use super::{
    calls::{Pending, RequestArgs},
    inode::Entry,
};
use crate::fs::counters;

const ATOMIC_LEN_MAX: usize = (STAGED_MAX + 1) * CHUNK_LEN_MAX;

/// Limits a mount's concurrent multi-chunk writes to the number that the home can stage.
pub(super) struct LongWrites {
    count: AtomicU32,
    released: WaitQueue,
}

struct Permit<'a>(&'a LongWrites);

impl LongWrites {
    pub(super) fn new() -> Result<Self> {
        Ok(Self { count: 0.into(), released: WaitQueue::new()? })
    }

    /// Waits for a free slot. Each other write frees its slot on its reply or the loss of the home.
    fn acquire(&self) -> Result<Permit<'_>> {
        let more = |count: u32| (count < STAGED_WRITES_MAX).then_some(count + 1);
        while self.count.fetch_update(Ordering::AcqRel, Ordering::Acquire, more).is_err() {
            let has_room = || self.count.load(Ordering::Acquire) < STAGED_WRITES_MAX;
            self.released.wait(Mode::Killable, None, has_room).map_err(|_| Errno::EINTR)?;
        }
        Ok(Permit(self))
    }
}

impl Drop for Permit<'_> {
    fn drop(&mut self) {
        self.0.count.fetch_sub(1, Ordering::AcqRel);
        self.0.released.wake_all();
    }
}

/// One `write` system call in progress.
pub(super) struct Write<'a> {
    pub(super) entry: &'a Entry,
    pub(super) open: u64,
    pub(super) offset: &'a mut u64,
    pub(super) flags: u32,
}

impl Write<'_> {
    /// Writes all data. An error after some progress results in a short count.
    pub(super) fn all(mut self, from: &mut Buffers<'_>) -> Result<u64> {
        let (mut buffer, mut done) = (zeroed_vec(from.len().min(CHUNK_LEN_MAX))?, 0);
        while !from.is_empty() {
            let len = from.len().min(ATOMIC_LEN_MAX);
            let written = self.write_atomic(from, len, &mut buffer);
            done += if done == 0 { written? } else { written.unwrap_or(0) };
            if written != Ok(len) {
                break;
            }
        }
        Ok(done as u64)
    }

    fn write_atomic(
        &mut self,
        from: &mut Buffers<'_>,
        len: usize,
        buffer: &mut [u8],
    ) -> Result<usize> {
        let Self { entry: Entry { mount, handle, .. }, open, .. } = *self;
        let _permit = (len > CHUNK_LEN_MAX).then(|| mount.long_writes.acquire()).transpose()?;
        let mut staged = 0;
        loop {
            let left = len - staged * CHUNK_LEN_MAX;
            let taken = from.take(&mut buffer[..left.min(CHUNK_LEN_MAX)]);
            let data = &buffer[..taken];
            if staged == 0 && taken == 0 {
                return Err(Errno::EFAULT);
            }
            if taken == left || taken < CHUNK_LEN_MAX {
                return self.write_last_chunk(data, staged);
            }
            RequestArgs { open, data, ..RequestArgs::new(Op::STAGE, *handle, staged as u64) }
                .send_one_way(mount.home, mount.id);
            staged += 1;
        }
    }

    fn write_last_chunk(&mut self, data: &[u8], staged: usize) -> Result<usize> {
        let Self { entry, open, flags, .. } = *self;
        let args = [*self.offset, staged as u64, 0, 0];
        let request =
            RequestArgs { open, flags, args, data, ..RequestArgs::new(Op::WRITE, entry.handle, 0) };
        counters::WRITES.add(1);
        let mut response = entry.mount.request(&request)?;
        let (len, end) =
            response.header().map(|head| (head.result.get() as usize, head.value.get()))?;
        if len > staged * CHUNK_LEN_MAX + data.len() || i64::try_from(end).is_err() {
            return Err(Errno::EIO);
        }
        *self.offset = end;
        let attr = &mut entry.cached.lock().attr;
        attr.size = attr.size.max(end);
        Ok(len)
    }
}

/// Sends runs of dirty pages home, all at once, and sets the error of each.
pub(super) fn pages(entry: &Entry, runs: &mut [PageRun], from: &mut Buffers<'_>) {
    let longest = runs.iter().map(|run| run.len as usize).max().unwrap_or(0);
    let mut buffer = zeroed_vec(longest);
    let mut begin = |run: &PageRun| {
        let data = &mut buffer.as_mut().map_err(|errno| *errno)?[..run.len as usize];
        if from.take(data) != data.len() {
            return Err(Errno::EFAULT);
        }
        counters::WRITES.add(1);
        let request = RequestArgs::new(Op::WRITE, entry.handle, run.pos);
        entry.mount.begin(&RequestArgs {
            flags: transfer::PAGES,
            data,
            is_anonymous: true,
            ..request
        })
    };
    let mut sent: [Option<Result<Pending>>; PAGE_RUNS_MAX] = Default::default();
    runs.iter().zip(&mut sent).for_each(|(run, sent)| *sent = Some(begin(run)));
    for (run, sent) in runs.iter_mut().zip(sent.iter_mut().filter_map(Option::take)) {
        let written = sent.and_then(|it| Ok(it.finish(&entry.mount)?.header()?.result.get()));
        run.error = match written {
            Ok(len) if len == i64::from(run.len) => 0,
            Ok(_) => Errno::ENOSPC.code(),
            Err(errno) => errno.code(),
        };
    }
}
