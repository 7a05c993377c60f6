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
        compress::{Packer, PACKED_MAX},
        evict::{MmName, SwapBatch},
        page::Page,
    },
    module::Hold,
    wait::Turn,
    Mutex, Result, SpinLock, WaitQueue,
};
use netproto::{Instant, RequestId};
use vm_remote::{
    cold::{
        job_usage::{Place, Shares},
        regions::RegionId,
    },
    gather::Gather,
    latency::Histogram,
    rswap::owner::{OpId, OpKind, Owner},
};

use super::{
    freed::Freed,
    prefetch::{Ahead, Programs},
    BASE,
};
use crate::net::now;

/// The maximum number of pages in a batch.
pub(super) const PAGES: usize = 32;

/// The destination pages and the progress of a fetch.
pub(super) struct Fetch {
    /// Distinguishes this batch from others that use the same index before or after it.
    pub(super) serial: u64,
    /// The destination page of each position.
    pub(super) pages: [Option<Page>; PAGES],
    /// The mask of the positions that are ready to map or consumed.
    pub(super) came: u32,
    /// The fragments of the first page that have been received.
    pub(super) gather: Gather,
    /// The length of the first page's data if it is still compressed, and otherwise zero.
    pub(super) packed_len: usize,
    /// Whether the state machine expects no more replies.
    pub(super) over: bool,
    /// Whether a fault started the batch for its first page.
    pub(super) lead: bool,
    /// `None` for a recall.
    pub(super) ahead: Option<Ahead>,
}

impl Fetch {
    /// Whether any page is ready to map.
    pub(super) fn has_left(&self) -> bool {
        self.left() != 0
    }

    /// The number of pages that are ready to map.
    pub(super) fn left(&self) -> u32 {
        let has_arrived =
            |at: &(usize, &Option<Page>)| at.1.is_some() && self.came >> at.0 & 1 != 0;
        self.pages.iter().enumerate().filter(has_arrived).count() as u32
    }
}

/// The driver's part of a batch.
#[expect(clippy::large_enum_variant, reason = "boxing would allocate when a batch starts")]
pub(super) enum Batch {
    /// The index is free, or is used by a release or a repair.
    None,
    /// An eviction, with the index of its buffer.
    Out { store: usize, over: bool },
    /// A demand fetch, prefetch or recall.
    In(Fetch),
}

/// The state under the owner's spinlock.
pub(super) struct State {
    pub(super) owner: Owner,
    pub(super) batches: Vec<Batch>,
    pub(super) serial: u64,
    /// The module reference that prevents an unload while pages are swapped out.
    pub(super) hold: Option<Hold>,
    pub(super) latency: Box<Histogram>,
    /// The number of swapped-out pages of each job.
    pub(super) shares: Shares,
}

/// Builds an entry's tag from the PID and the index of the job's counter.
pub(super) fn tag_of(pid: u32, counter: Place) -> u64 {
    u64::from(counter) << 32 | u64::from(pid)
}

pub(crate) fn pid_of(tag: u64) -> u32 {
    tag as u32
}

pub(super) fn share_of(tag: u64) -> Place {
    (tag >> 32) as Place
}

/// The copies of the pages in one eviction.
pub(super) struct Store {
    /// The batch that uses the buffer, or `None` if it is free.
    pub(super) op: Option<OpId>,
    pub(super) pages: SwapBatch,
    pub(super) whose: Option<Whose>,
    /// The compressed data of each position. A length of zero means that the page is sent as is.
    pub(super) packed: Vec<u8>,
    pub(super) packed_len: [usize; PAGES],
}

impl Store {
    pub(super) fn new() -> Result<Self> {
        let (pages, compressed) = (SwapBatch::new()?, zeroed_vec(PAGES * PACKED_MAX)?);
        Ok(Self { op: None, pages, whose: None, packed: compressed, packed_len: [0; PAGES] })
    }

    /// Compresses a page, if a compressor is given and the result is small enough.
    pub(super) fn pack(&mut self, position: usize, compressor: Option<&mut Packer>) {
        let rest = self.packed.get_mut(position * PACKED_MAX..).unwrap_or_default();
        let outputs = (rest.first_chunk_mut(), self.packed_len.get_mut(position));
        let (Some(dest), Some(len)) = outputs else { return };
        let compressed =
            compressor.and_then(|compressor| compressor.pack(self.pages.content(position), dest));
        *len = compressed.unwrap_or(0);
    }

    /// The data to send for a page.
    pub(super) fn content(&self, position: usize) -> &[u8] {
        let len = self.packed_len.get(position).copied().unwrap_or(0);
        let at = position * PACKED_MAX;
        match self.packed.get(at..at + len) {
            Some(compressed) if len != 0 => compressed,
            _ => self.pages.content(position),
        }
    }
}

/// The process from which a batch evicts.
#[derive(Clone)]
pub(super) struct Whose {
    pub(super) mm: MmName,
    pub(super) pid: u32,
    /// The job's PID namespace, or zero outside a job.
    pub(super) job: u64,
    /// The region that contains all pages of the batch.
    pub(super) region: RegionId,
}

/// Holds the pages of a repair between reading them from one holder and storing them on another.
pub(super) struct Repair {
    pub(super) op: Option<OpId>,
    pub(super) contents: Vec<u8>,
}

/// The state, buffers and wait queues that all of the owner's contexts share.
pub(super) struct OwnerDriver {
    pub(super) state: SpinLock<State>,
    /// One queue per batch, woken when a page becomes ready or the batch finishes.
    pub(super) waits: Vec<WaitQueue>,
    /// Woken when a batch index may have become free.
    pub(super) room: WaitQueue,
    /// Orders the faults that wait on `batch_freed`.
    pub(super) room_turn: Turn,
    pub(super) stores: Vec<Mutex<Store>>,
    pub(super) repairs: Vec<Mutex<Repair>>,
    /// Scratch buffers for decompression in faults. There are several, so that a task which is
    /// preempted while it holds one does not block all other faults.
    pub(super) unpacking: Vec<Mutex<Vec<u8>>>,
    pub(super) programs: Programs,
    /// The entries that the worker has yet to discard.
    pub(super) freed: Freed,
    /// The number of device pages that represent swapped-out pages.
    pub(super) far: AtomicU64,
    /// Set to make the worker, which sleeps on `work`, run a pass.
    pub(super) due: AtomicBool,
    pub(super) work: WaitQueue,
    /// Set to make `holon-pool`, which sleeps on `pool`, grow the pool and the entry table.
    pub(super) is_pool_wanted: AtomicBool,
    pub(super) pool: WaitQueue,
    /// Incremented when a link's queue has room again. A sender reads it before trying to send, so
    /// that it cannot miss a wakeup on `sending`.
    pub(super) sendable: AtomicU64,
    pub(super) sending: WaitQueue,
}

impl OwnerDriver {
    /// Applies an event to the state machine, and wakes the worker and the affected waiters.
    pub(super) fn with<R>(&self, event: impl FnOnce(&mut Owner, Instant) -> R) -> R {
        let mut state = self.state.lock();
        let result = event(&mut state.owner, now());
        let wakeups = self.look(&mut state);
        drop(state);
        self.wake(wakeups);
        self.make_due();
        result
    }

    /// Marks the batches that have finished. Pass the result to [`Self::wake`] after unlocking.
    pub(super) fn look(&self, state: &mut State) -> Woken {
        let mut wakeups = Woken::default();
        while let Some((op, kind)) = state.owner.poll_over() {
            match (kind, state.batches.get_mut(usize::from(op.0))) {
                (OpKind::Evict, Some(Batch::Out { over: is_finished, .. })) => {
                    *is_finished = true;
                    wakeups.evict = true;
                }
                (OpKind::Fetch, Some(Batch::In(fetch))) => {
                    fetch.over = true;
                    if fetch.lead || fetch.ahead.is_some() {
                        wakeups.waits |= 1 << (op.0 % 64);
                    } else {
                        wakeups.thread = true;
                    }
                }
                _ => (),
            }
        }
        wakeups
    }

    pub(super) fn wake(&self, wakeups: Woken) {
        if wakeups.evict {
            if let Some(base) = BASE.get() {
                base.evict.wake_all();
            }
        }
        if wakeups.waits != 0 {
            let is_selected = |at: &(usize, &WaitQueue)| wakeups.waits >> (at.0 % 64) & 1 != 0;
            self.waits.iter().enumerate().filter(is_selected).for_each(|(_, wait)| wait.wake_all());
        }
        if wakeups.thread {
            self.make_due();
        }
    }

    pub(super) fn make_due(&self) {
        if !self.due.swap(true, Ordering::AcqRel) {
            self.work.wake_one();
        }
    }

    /// Asks `holon-pool` to grow the pool and the entry table.
    pub(super) fn want_pool(&self) {
        if !self.is_pool_wanted.swap(true, Ordering::AcqRel) {
            self.pool.wake_one();
        }
    }

    /// Wakes the senders that are waiting for room in a link's queue.
    pub(super) fn made_room(&self) {
        self.sendable.fetch_add(1, Ordering::AcqRel);
        self.sending.wake_all();
    }

    /// The index of an eviction's buffer.
    pub(super) fn store_of(&self, op: OpId) -> Option<usize> {
        match self.state.lock().batches.get(usize::from(op.0)) {
            Some(Batch::Out { store: buffer, .. }) => Some(*buffer),
            _ => None,
        }
    }
}

/// Wakeups that are collected under the spinlock and delivered after it is dropped.
#[derive(Clone, Copy, Default)]
pub(super) struct Woken {
    pub(super) evict: bool,
    pub(super) thread: bool,
    /// One bit per batch index, modulo 64. A collision only causes a spurious wakeup.
    pub(super) waits: u64,
}

impl State {
    /// Looks up a fetch, unless it has been removed since `serial` was read.
    pub(super) fn fetch(&mut self, op: OpId, serial: u64) -> Option<&mut Fetch> {
        match self.batches.get_mut(usize::from(op.0)) {
            Some(Batch::In(fetch)) if fetch.serial == serial => Some(fetch),
            _ => None,
        }
    }

    /// Whether a page has arrived (`true`) or will not arrive in this batch (`false`). Returns
    /// `None` while it is in flight or taken out.
    pub(super) fn settled(&mut self, op: OpId, serial: u64, position: u8) -> Option<bool> {
        let (done, failed) = self.owner.fetched(op);
        let Some(fetch) = self.fetch(op, serial) else { return Some(false) };
        let is_set = |mask: u32| mask >> position & 1 != 0;
        if is_set(fetch.came) {
            return Some(true);
        }
        (is_set(failed) || fetch.over && !is_set(done)).then_some(false)
    }

    /// Whether `request` is still the current request of the batch at this index.
    pub(super) fn is_now(&self, op: OpId, request: RequestId) -> bool {
        self.owner.request(op) == Some(request)
    }
}
