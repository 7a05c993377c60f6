//! Keeps the link busy during a sequential read, with a sliding window of requests for the pages
//! that come next.
//!
//! The replies wait here until the kernel asks for their pages. No page is locked meanwhile, so a
//! recall never waits for them, and no other thread has to hold the open file.

use alloc::{collections::VecDeque, sync::Arc};
use core::{ops::Range, sync::atomic::Ordering};

use kapi::{fd::proxy::Buffers, Errno, Result};
use netproto::{
    limits::CHUNK_LEN_MAX,
    msg::fs::{transfer, Op},
};
use vm_remote::fs::readahead::{Run, CHUNK, CHUNKS_MAX};

use super::{
    calls::{Pending, RequestArgs, Response},
    inode::Entry,
    local,
    mount::Mount,
    read::Read,
};
use crate::{
    fs::{counters, wire},
    net,
};

const _: () = assert!(CHUNK == CHUNK_LEN_MAX as u64);
/// Bounds the memory of a mount's replies, which is not charged to its job. A file that is read in
/// part keeps its window until it is closed.
const WINDOWS_MAX: u32 = 32;

/// The readahead state of an open file.
#[derive(Default)]
pub(super) struct Readahead {
    run: Run,
    window: Option<Window>,
}

/// Consecutive whole chunks that have been requested.
struct Window {
    mount: Arc<Mount>,
    /// [`Entry::stamp`] before the first request.
    stamp: [u64; 3],
    range: Range<u64>,
    /// The first chunk, if it has been used in part.
    first: Option<Response>,
    sent: VecDeque<Pending>,
}

impl Readahead {
    /// Like [`Read::all`], for pages.
    #[inline(never)]
    pub(super) fn read(&mut self, mut read: Read<'_>, to: &mut Buffers<'_>) -> Result<u64> {
        let Read { entry, open, offset: start, .. } = read;
        let continues = self.run.extend(start..start + to.len() as u64);
        if !continues || self.window.as_ref().is_some_and(|it| it.stamp != entry.stamp()) {
            self.discard();
        }
        if let Some(window) = &mut self.window {
            match window.copy(&mut read.offset, to) {
                Ok(()) => {}
                Err(Errno::EINTR) => {
                    self.window = None;
                    return Err(Errno::EINTR);
                }
                // The ordinary read finds out whether the error lasts.
                Err(_) => self.discard(),
            }
        }
        self.window.take_if(|it| it.range.is_empty());
        let len = read.offset - start + read.all(to)?;
        self.advance(entry, open);
        Ok(len)
    }

    #[inline(never)]
    fn advance(&mut self, entry: &Entry, open: u64) {
        let size = entry.cached.lock().attr.size;
        let ahead = self.run.ahead(size);
        if ahead.is_empty() || entry.lease() != 0 && local::may_exist(entry) {
            return;
        }
        if self.window.is_none() {
            self.window = Window::new(entry, ahead.start);
        }
        if let Some(window) = &mut self.window {
            // The pages are requested again when they are needed.
            let _ = window.request_until(entry, open, ahead.end);
            net::flush();
        }
    }

    /// Gives the requests a term to finish. Each keeps the file open at home, so a close that
    /// overtook one would return before it has released the file's locks.
    #[inline(never)]
    pub(super) fn discard(&mut self) {
        let Some(window) = self.window.take() else { return };
        let deadline = net::now().after(wire::term());
        window.sent.iter().for_each(|pending| pending.discard_reply(deadline));
    }
}

impl Window {
    fn new(entry: &Entry, start: u64) -> Option<Self> {
        let (mount, mut sent) = (entry.mount.clone(), VecDeque::new());
        sent.try_reserve(CHUNKS_MAX.into()).ok()?;
        let one_more = |count| (count < WINDOWS_MAX).then_some(count + 1);
        mount.windows.fetch_update(Ordering::Relaxed, Ordering::Relaxed, one_more).ok()?;
        Some(Self { mount, stamp: entry.stamp(), range: start..start, first: None, sent })
    }

    fn request_until(&mut self, entry: &Entry, open: u64, end: u64) -> Result {
        while self.range.end + CHUNK <= end && self.sent.len() < usize::from(CHUNKS_MAX) {
            self.sent.push_back(self.mount.begin(&RequestArgs {
                open,
                flags: transfer::PAGES,
                is_corked: true,
                reply_capacity: CHUNK_LEN_MAX,
                ..RequestArgs::new(Op::READ, entry.handle, self.range.end)
            })?);
            self.range.end += CHUNK;
            counters::READS.add(1);
        }
        Ok(())
    }

    /// Copies what the window has from `offset` on, and advances that.
    #[inline(never)]
    fn copy(&mut self, offset: &mut u64, to: &mut Buffers<'_>) -> Result {
        while !to.is_empty() && !self.range.is_empty() {
            let response = self.first.take().map_or_else(|| self.receive(), Ok)?;
            let skipped = offset.checked_sub(self.range.start).ok_or(Errno::EIO)?;
            let data = response.data().get(skipped as usize..).unwrap_or_default();
            let put = to.put(data);
            *offset += put as u64;
            counters::AHEAD_BYTES.add(put as u64);
            if put < data.len() {
                self.first = Some(response);
                break;
            }
            self.range.start += CHUNK;
        }
        Ok(())
    }

    fn receive(&mut self) -> Result<Response> {
        let response = self.sent.pop_front().ok_or(Errno::EIO)?.finish(&self.mount)?;
        counters::READ_BYTES.add(response.data().len() as u64);
        (response.data().len() == CHUNK_LEN_MAX).then_some(response).ok_or(Errno::EIO)
    }
}

impl Drop for Window {
    fn drop(&mut self) {
        self.mount.windows.fetch_sub(1, Ordering::Relaxed);
    }
}
