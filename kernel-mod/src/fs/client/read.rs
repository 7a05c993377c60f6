//! Reads. The pages of a leased file come from the node's own copy of the file if possible.

use core::sync::atomic::Ordering;

use kapi::{fd::proxy::Buffers, Errno, Result};
use netproto::{
    limits::CHUNK_LEN_MAX,
    msg::fs::{transfer, Op},
};

use super::{
    calls::{Pending, RequestArgs},
    inode::Entry,
    local::{self, Chunk},
};
use crate::fs::counters;

/// The most read requests that one read has in flight.
const IN_FLIGHT_MAX: usize = 4;

/// One read in progress.
pub(super) struct Read<'a> {
    pub(super) entry: &'a Entry,
    pub(super) open: u64,
    pub(super) offset: u64,
    pub(super) flags: u32,
}

impl Read<'_> {
    /// Fills the buffers as far as the file goes, and returns the number of bytes.
    pub(super) fn all(mut self, to: &mut Buffers<'_>) -> Result<u64> {
        let (start, is_pages) = (self.offset, self.flags == transfer::PAGES);
        while !to.is_empty() {
            let leased = if is_pages { self.entry.content()? } else { None };
            let more = match leased {
                Some(content) => self.leased_pages(content.size, to),
                None => self.fetch(to.len(), &[], to),
            };
            match more {
                Ok(true) => {}
                // A short read of pages would be taken for the end of the file.
                Err(errno) if self.offset == start || is_pages => return Err(errno),
                Ok(false) | Err(_) => break,
            }
        }
        Ok(self.offset - start)
    }

    /// Reads one batch of pages. Returns whether the file may continue.
    #[inline(never)]
    fn leased_pages(&mut self, size: u64, to: &mut Buffers<'_>) -> Result<bool> {
        let end = size.min(self.offset + to.len() as u64);
        if self.offset >= end {
            return Ok(false);
        }
        let len = ((end - self.offset) as usize).min(IN_FLIGHT_MAX * CHUNK_LEN_MAX);
        let own = local::read(self.entry, size, self.offset..self.offset + len as u64);
        let more = self.fetch(len, &own, to)?;
        // If the file has grown meanwhile, its recall drops these pages.
        Ok(more && self.offset < end)
    }

    /// Requests up to `len` bytes in up to [`IN_FLIGHT_MAX`] chunks at once. `own` has the local
    /// copy of each chunk, or is empty. Returns whether the file may continue.
    fn fetch(&mut self, len: usize, own: &[Chunk], to: &mut Buffers<'_>) -> Result<bool> {
        let Self { entry, open, offset, flags } = *self;
        let mut sent: [Option<(Pending, usize)>; IN_FLIGHT_MAX] = Default::default();
        // Buffers are often far larger than the file, so request nothing beyond its known size.
        let size = entry.cached.lock().attr.size;
        let starts = (0..len).step_by(CHUNK_LEN_MAX);
        let starts = starts.take_while(|start| *start == 0 || offset + (*start as u64) < size);
        for (place, start) in sent.iter_mut().zip(starts) {
            let room = (len - start).min(CHUNK_LEN_MAX);
            let data = own.get(start / CHUNK_LEN_MAX).map_or(&[][..], |chunk| &chunk.digest);
            let request = RequestArgs::new(Op::READ, entry.handle, offset + start as u64);
            *place = Some((
                entry.mount.begin(&RequestArgs {
                    open,
                    flags,
                    reply_capacity: room,
                    data,
                    ..request
                })?,
                room,
            ));
            counters::READS.add(1);
        }
        for (number, (pending, room)) in sent.iter_mut().filter_map(Option::take).enumerate() {
            let mut response = pending.finish(&entry.mount)?;
            entry.mount.update_attr(entry, &mut response)?;
            let is_equal = response.header()?.value != 0;
            let data = choose(entry, own.get(number), is_equal, response.data());
            let data = data.filter(|data| data.len() <= room).ok_or(Errno::EIO)?;
            let put = to.put(data);
            self.offset += put as u64;
            if put < room {
                return if put < data.len() { Err(Errno::EFAULT) } else { Ok(false) };
            }
        }
        Ok(true)
    }
}

/// Returns the local chunk if the home has confirmed it, and otherwise the data that it has sent.
fn choose<'a>(
    entry: &Entry,
    own: Option<&'a Chunk>,
    is_equal: bool,
    sent: &'a [u8],
) -> Option<&'a [u8]> {
    if is_equal {
        let data = &own?.data;
        counters::LOCAL_BYTES.add(data.len() as u64);
        return Some(data);
    }
    if own.is_some() && !entry.lacks_local_copy.swap(true, Ordering::Relaxed) {
        counters::LOCAL_DIFFERS.add(1);
    }
    counters::READ_BYTES.add(sent.len() as u64);
    Some(sent)
}
