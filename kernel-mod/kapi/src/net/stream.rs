//! TCP connections that are leased to another node.

use core::ptr::NonNull;

use crate::{fd::file_ref::FileRef, raw, wait::WaitQueue};

impl FileRef {
    /// Whether it is a TCP connection without loopback, for which [`Stream::queues`] succeeds.
    pub fn is_plain_stream(&self) -> bool {
        // SAFETY: a live file.
        unsafe { raw::kpi_stream_is_suitable(self.as_raw()) }
    }

    /// A hash of a connection's addresses and ports.
    pub fn connection_hash(&self) -> u32 {
        // SAFETY: a live file.
        unsafe { raw::kpi_stream_hash(self.as_raw()) }
    }

    /// Whether any network namespace of this node has the address of a connection's peer.
    pub fn has_local_peer(&self) -> bool {
        // SAFETY: a live file.
        unsafe { raw::kpi_stream_peer_is_local(self.as_raw()) }
    }

    /// The number of references to the open file.
    pub fn ref_count(&self) -> u64 {
        // SAFETY: a live file.
        unsafe { raw::kpi_stream_file_refs(self.as_raw()) }
    }
}

/// A reference to a connection, which is *marked* whenever it changes.
///
/// # Invariants
/// `raw` is a live stream that this value owns.
pub struct Stream {
    raw: NonNull<raw::kpi_stream>,
}

// SAFETY: any thread may use a socket.
unsafe impl Send for Stream {}

impl Stream {
    /// `None` unless [`FileRef::is_plain_stream`]. `reader` is woken when the first stream is
    /// marked, so all streams need the same one.
    pub fn new(file: &FileRef, id: u64, reader: &'static WaitQueue) -> Option<Self> {
        // SAFETY: a live file, to which the stream takes a reference. The queue outlives it.
        let raw = unsafe { raw::kpi_stream_new(file.as_raw(), id, reader.as_raw()) };
        NonNull::new(raw).map(|raw| Self { raw })
    }

    /// Marks it as if it had changed.
    pub fn mark(&self) {
        // SAFETY: a live stream.
        unsafe { raw::kpi_stream_mark(self.raw.as_ptr()) }
    }

    /// Whether any stream is marked. Never sleeps.
    pub fn is_any_marked() -> bool {
        // SAFETY: no condition on the caller.
        unsafe { raw::kpi_stream_any_marked() }
    }

    /// Removes the oldest mark, and returns the ID of its stream.
    pub fn next_marked() -> Option<u64> {
        // SAFETY: no condition on the caller.
        Some(unsafe { raw::kpi_stream_next_marked() }).filter(|id| *id != 0)
    }

    /// The number of unread bytes, and the free space for sending. `None` if it is not writable,
    /// or has an error, a shutdown, urgent data or an option that changes reads.
    pub fn queues(&self) -> Option<(usize, usize)> {
        let (mut unread, mut room) = (0, 0);
        // SAFETY: a live stream, and writable numbers.
        let is_plain =
            unsafe { raw::kpi_stream_queues(self.raw.as_ptr(), &raw mut unread, &raw mut room) };
        is_plain.then_some((unread as usize, room as usize))
    }

    /// Copies unread bytes. Returns false if they are not all there.
    pub fn peek(&self, offset: usize, to: &mut [u8]) -> bool {
        let (offset, len) = (offset as u32, to.len() as u32);
        // SAFETY: a live stream; `to` is writable for that length.
        unsafe { raw::kpi_stream_peek(self.raw.as_ptr(), offset, to.as_mut_ptr(), len) }
    }

    /// Discards unread bytes.
    pub fn consume(&self, len: usize) {
        // SAFETY: a live stream.
        unsafe { raw::kpi_stream_consume(self.raw.as_ptr(), len as u32) }
    }

    /// Queues all of the data even if the buffer is full. Failing that, it resets the connection.
    pub fn send(&self, data: &[u8]) {
        // SAFETY: a live stream; `data` is readable for that length.
        unsafe { raw::kpi_stream_send(self.raw.as_ptr(), data.as_ptr(), data.len() as u32) }
    }

    /// Resets the connection.
    pub fn abort(&self) {
        // SAFETY: a live stream.
        unsafe { raw::kpi_stream_abort(self.raw.as_ptr()) }
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        // SAFETY: a live stream that is not used again.
        unsafe { raw::kpi_stream_free(self.raw.as_ptr()) }
    }
}

/// Gives the calling kernel thread the policy `SCHED_BATCH`, so that its waker keeps the CPU.
pub fn stop_preempting() {
    // SAFETY: no condition on the caller.
    unsafe { raw::kpi_stream_stop_preempting() }
}
