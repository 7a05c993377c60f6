//! The owner's shared state: the state machine, and the pages and buffers of its batches.
//!
//! `State::batches` has the same indices as the state machine's batch table. An eviction or fetch
//! is added to both, and removed from both, in one critical section.
//!
//! # Kinds of fetch
//! | kind | `is_demand` | `fault_state` | mapped by |
//! |---|---|---|---|
//! | demand fetch | true | `Some` | a faulting task |
//! | prefetch | false | `Some` | a faulting task, with its neighbours |
//! | recall | false | `None` | the worker, unless a fault comes first |
//!
//! # States of a page in a fetch
//! | state | done in the state machine | `arrived` | `pages` |
//! |---|---|---|---|
//! | requested | no | clear | `Some` |
//! | taken out, to be filled or mapped without the lock | yes | clear | `None` |
//! | ready to map | yes | set | `Some` |
//! | consumed | yes, until it is discarded | set | `None` |
//!
//! A page that is taken out belongs to the thread that took it. If the batch is removed meanwhile,
//! that thread finds no batch with its serial number, and frees the page instead of returning it.

use alloc::{boxed::Box, vec::Vec};
use core::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use kapi::{
    alloc::zeroed_vec,
    mm::{
        compress::{Compressor, COMPRESSED_MAX},
        evict::{EvictBatch, WeakMm},
        page::Page,
    },
    module::ModuleRef,
    wait::Turn,
    Mutex, Result, SpinLock, WaitQueue,
};
use netproto::{Instant, RequestId};
use vm_remote::{
    cold::{
        job_usage::{CounterId, JobUsage},
        regions::RegionId,
    },
    latency::Histogram,
    reassembly::Reassembly,
    rswap::owner::{OpId, OpKind, Owner},
};

use super::{
    freed::FreedEntries,
    prefetch::{FaultState, Predictors},
    BASE,
};
use crate::net::now;

/// The maximum number of pages in a batch.
pub(super) const BATCH_PAGES: usize = 32;

/// The destination pages and the progress of a fetch.
pub(super) struct Fetch {
    /// Distinguishes this batch from others that use the same index before or after it.
    pub(super) serial: u64,
    /// The destination page of each position.
    pub(super) pages: [Option<Page>; BATCH_PAGES],
    /// The mask of the positions that are ready to map or consumed.
    pub(super) arrived: u32,
    /// The fragments of the first page that have been received.
    pub(super) reassembly: Reassembly,
    /// The length of the first page's data if it is still compressed, and otherwise zero.
    pub(super) compressed_len: usize,
    /// Whether the state machine expects no more replies.
    pub(super) is_finished: bool,
    /// Whether a fault started the batch for its first page.
    pub(super) is_demand: bool,
    /// `None` for a recall.
    pub(super) fault_state: Option<FaultState>,
}

impl Fetch {
    /// Whether any page is ready to map.
    pub(super) fn has_ready_pages(&self) -> bool {
        self.ready_pages() != 0
    }

    /// The number of pages that are ready to map.
    pub(super) fn ready_pages(&self) -> u32 {
        let has_arrived =
            |at: &(usize, &Option<Page>)| at.1.is_some() && self.arrived >> at.0 & 1 != 0;
        self.pages.iter().enumerate().filter(has_arrived).count() as u32
    }
}

/// The driver's part of a batch.
#[expect(clippy::large_enum_variant, reason = "boxing would allocate when a batch starts")]
pub(super) enum Batch {
    /// The index is free, or is used by a release or a repair.
    None,
    /// An eviction, with the index of its buffer.
    Evict { buffer: usize, is_finished: bool },
    /// A demand fetch, prefetch or recall.
    Fetch(Fetch),
}

/// The state under the owner's spinlock.
pub(super) struct State {
    pub(super) owner: Owner,
    pub(super) batches: Vec<Batch>,
    pub(super) serial: u64,
    /// The module reference that prevents an unload while pages are swapped out.
    pub(super) hold: Option<ModuleRef>,
    pub(super) latency: Box<Histogram>,
    /// The number of swapped-out pages of each job.
    pub(super) job_usage: JobUsage,
}

/// Builds an entry's tag from the PID and the index of the job's counter.
pub(super) fn tag_of(pid: u32, counter: CounterId) -> u64 {
    u64::from(counter) << 32 | u64::from(pid)
}

pub(crate) fn pid_of(tag: u64) -> u32 {
    tag as u32
}

pub(super) fn counter_of(tag: u64) -> CounterId {
    (tag >> 32) as CounterId
}

/// The copies of the pages in one eviction.
pub(super) struct EvictBuffer {
    /// The batch that uses the buffer, or `None` if it is free.
    pub(super) op: Option<OpId>,
    pub(super) pages: EvictBatch,
    pub(super) victim: Option<Victim>,
    /// The compressed data of each position. A length of zero means that the page is sent as is.
    pub(super) compressed: Vec<u8>,
    pub(super) compressed_len: [usize; BATCH_PAGES],
}

impl EvictBuffer {
    pub(super) fn new() -> Result<Self> {
        let (pages, compressed) = (EvictBatch::new()?, zeroed_vec(BATCH_PAGES * COMPRESSED_MAX)?);
        Ok(Self { op: None, pages, victim: None, compressed, compressed_len: [0; BATCH_PAGES] })
    }

    /// Compresses a page, if a compressor is given and the result is small enough.
    pub(super) fn compress(&mut self, position: usize, compressor: Option<&mut Compressor>) {
        let rest = self.compressed.get_mut(position * COMPRESSED_MAX..).unwrap_or_default();
        let outputs = (rest.first_chunk_mut(), self.compressed_len.get_mut(position));
        let (Some(dest), Some(len)) = outputs else { return };
        let compressed = compressor
            .and_then(|compressor| compressor.compress(self.pages.content(position), dest));
        *len = compressed.unwrap_or(0);
    }

    /// The data to send for a page.
    pub(super) fn content(&self, position: usize) -> &[u8] {
        let len = self.compressed_len.get(position).copied().unwrap_or(0);
        let at = position * COMPRESSED_MAX;
        match self.compressed.get(at..at + len) {
            Some(compressed) if len != 0 => compressed,
            _ => self.pages.content(position),
        }
    }
}

/// The process from which a batch evicts.
#[derive(Clone)]
pub(super) struct Victim {
    pub(super) mm: WeakMm,
    pub(super) pid: u32,
    /// The job's PID namespace, or zero outside a job.
    pub(super) job: u64,
    /// The region that contains all pages of the batch.
    pub(super) region: RegionId,
}

/// Holds the pages of a repair between reading them from one holder and storing them on another.
pub(super) struct RepairBuffer {
    pub(super) op: Option<OpId>,
    pub(super) contents: Vec<u8>,
}

/// The state, buffers and wait queues that all of the owner's contexts share.
pub(super) struct OwnerDriver {
    pub(super) state: SpinLock<State>,
    /// One queue per batch, woken when a page becomes ready or the batch finishes.
    pub(super) waits: Vec<WaitQueue>,
    /// Woken when a batch index may have become free.
    pub(super) batch_freed: WaitQueue,
    /// Orders the faults that wait on `batch_freed`.
    pub(super) batch_order: Turn,
    pub(super) evict_buffers: Vec<Mutex<EvictBuffer>>,
    pub(super) repair_buffers: Vec<Mutex<RepairBuffer>>,
    /// Scratch buffers for decompression in faults. There are several, so that a task which is
    /// preempted while it holds one does not block all other faults.
    pub(super) scratch: Vec<Mutex<Vec<u8>>>,
    pub(super) predictors: Predictors,
    /// The entries that the worker has yet to discard.
    pub(super) freed: FreedEntries,
    /// The number of device pages that represent swapped-out pages.
    pub(super) swapped: AtomicU64,
    /// Set to make the worker, which sleeps on `work`, run a pass.
    pub(super) due: AtomicBool,
    pub(super) work: WaitQueue,
    /// Set to make `holon-pool`, which sleeps on `pool`, grow the pool and the entry table.
    pub(super) should_grow: AtomicBool,
    pub(super) pool: WaitQueue,
    /// Incremented when a link's queue has room again. A sender reads it before trying to send, so
    /// that it cannot miss a wakeup on `sending`.
    pub(super) writable_seq: AtomicU64,
    pub(super) sending: WaitQueue,
}

impl OwnerDriver {
    /// Applies an event to the state machine, and wakes the worker and the affected waiters.
    pub(super) fn with<R>(&self, event: impl FnOnce(&mut Owner, Instant) -> R) -> R {
        let mut state = self.state.lock();
        let result = event(&mut state.owner, now());
        let wakeups = self.collect_finished(&mut state);
        drop(state);
        self.wake(wakeups);
        self.wake_worker();
        result
    }

    /// Marks the batches that have finished. Pass the result to [`Self::wake`] after unlocking.
    pub(super) fn collect_finished(&self, state: &mut State) -> Wakeups {
        let mut wakeups = Wakeups::default();
        while let Some((op, kind)) = state.owner.poll_finished() {
            match (kind, state.batches.get_mut(usize::from(op.0))) {
                (OpKind::Evict, Some(Batch::Evict { is_finished, .. })) => {
                    *is_finished = true;
                    wakeups.evict = true;
                }
                (OpKind::Fetch, Some(Batch::Fetch(fetch))) => {
                    fetch.is_finished = true;
                    if fetch.is_demand || fetch.fault_state.is_some() {
                        wakeups.waits |= 1 << (op.0 % 64);
                    } else {
                        wakeups.worker = true;
                    }
                }
                _ => (),
            }
        }
        wakeups
    }

    pub(super) fn wake(&self, wakeups: Wakeups) {
        if wakeups.evict {
            if let Some(base) = BASE.get() {
                base.evict.wake_all();
            }
        }
        if wakeups.waits != 0 {
            let is_selected = |at: &(usize, &WaitQueue)| wakeups.waits >> (at.0 % 64) & 1 != 0;
            self.waits.iter().enumerate().filter(is_selected).for_each(|(_, wait)| wait.wake_all());
        }
        if wakeups.worker {
            self.wake_worker();
        }
    }

    pub(super) fn wake_worker(&self) {
        if !self.due.swap(true, Ordering::AcqRel) {
            self.work.wake_one();
        }
    }

    /// Asks `holon-pool` to grow the pool and the entry table.
    pub(super) fn request_growth(&self) {
        if !self.should_grow.swap(true, Ordering::AcqRel) {
            self.pool.wake_one();
        }
    }

    /// Wakes the senders that are waiting for room in a link's queue.
    pub(super) fn notify_writable(&self) {
        self.writable_seq.fetch_add(1, Ordering::AcqRel);
        self.sending.wake_all();
    }

    /// The index of an eviction's buffer.
    pub(super) fn evict_buffer_of(&self, op: OpId) -> Option<usize> {
        match self.state.lock().batches.get(usize::from(op.0)) {
            Some(Batch::Evict { buffer, .. }) => Some(*buffer),
            _ => None,
        }
    }
}

/// Wakeups that are collected under the spinlock and delivered after it is dropped.
#[derive(Clone, Copy, Default)]
pub(super) struct Wakeups {
    pub(super) evict: bool,
    pub(super) worker: bool,
    /// One bit per batch index, modulo 64. A collision only causes a spurious wakeup.
    pub(super) waits: u64,
}

impl State {
    /// Looks up a fetch, unless it has been removed since `serial` was read.
    pub(super) fn fetch(&mut self, op: OpId, serial: u64) -> Option<&mut Fetch> {
        match self.batches.get_mut(usize::from(op.0)) {
            Some(Batch::Fetch(fetch)) if fetch.serial == serial => Some(fetch),
            _ => None,
        }
    }

    /// Whether a page has arrived (`true`) or will not arrive in this batch (`false`). Returns
    /// `None` while it is in flight or taken out.
    pub(super) fn outcome(&mut self, op: OpId, serial: u64, position: u8) -> Option<bool> {
        let (done, failed) = self.owner.fetched(op);
        let Some(fetch) = self.fetch(op, serial) else { return Some(false) };
        let is_set = |mask: u32| mask >> position & 1 != 0;
        if is_set(fetch.arrived) {
            return Some(true);
        }
        (is_set(failed) || fetch.is_finished && !is_set(done)).then_some(false)
    }

    /// Whether `request` is still the current request of the batch at this index.
    pub(super) fn is_current(&self, op: OpId, request: RequestId) -> bool {
        self.owner.request(op) == Some(request)
    }
}
