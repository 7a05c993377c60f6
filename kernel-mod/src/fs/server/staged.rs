//! Holds the leading chunks of a long write until its last chunk arrives.

use alloc::{sync::Arc, vec::Vec};
use core::sync::atomic::{AtomicU32, Ordering};

use kapi::{Errno, Result};
use netproto::{limits::CHUNK_LEN_MAX, msg::fs::STAGED_WRITES_MAX};

/// The most staged writes in one export. This leaves room for those that killed writers have left.
const WRITES_MAX: u32 = 4 * STAGED_WRITES_MAX;

/// The chunks of one write that have arrived so far.
pub(super) struct Staged {
    /// The request messages, each of which ends with one chunk.
    payloads: Vec<Vec<u8>>,
    export_count: Arc<AtomicU32>,
}

impl Staged {
    fn new(export_count: &Arc<AtomicU32>) -> Result<Self> {
        let more = |count: u32| (count < WRITES_MAX).then_some(count + 1);
        export_count
            .fetch_update(Ordering::AcqRel, Ordering::Acquire, more)
            .or(Err(Errno::ENOBUFS))?;
        Ok(Self { payloads: Vec::new(), export_count: export_count.clone() })
    }

    /// Returns the staged chunks for a request that expects `count` of them, or fails with
    /// `ENOBUFS`.
    pub(super) fn checked(staged: Option<Self>, count: u64) -> Result<Option<Self>> {
        match staged {
            _ if count == 0 => Ok(None),
            Some(staged) if staged.payloads.len() as u64 == count => Ok(Some(staged)),
            _ => Err(Errno::ENOBUFS),
        }
    }

    /// Appends a chunk, and starts a new write if `staged` is `None`.
    pub(super) fn append(
        staged: Option<Self>,
        chunk: Vec<u8>,
        export_count: &Arc<AtomicU32>,
    ) -> Result<Self> {
        let mut this = staged.map_or_else(|| Self::new(export_count), Ok)?;
        this.payloads.try_reserve(1)?;
        this.payloads.push(chunk);
        Ok(this)
    }

    pub(super) fn chunks(&self) -> impl Iterator<Item = &[u8]> {
        self.payloads.iter().map(|it| &it[it.len().saturating_sub(CHUNK_LEN_MAX)..])
    }
}

impl Drop for Staged {
    fn drop(&mut self) {
        self.export_count.fetch_sub(1, Ordering::AcqRel);
    }
}
