//! The bounded queue of events that holond reads from `/dev/holon`.

use alloc::{collections::VecDeque, vec::Vec};
use core::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use holon_uapi::event::{self, Header};
use kapi::{
    chardev::{Blocking, PollTable, Ready},
    clock, lock_class,
    module::Unloading,
    uaccess::UserSlice,
    wait::Mode,
    Errno, Global, Mutex, Result, WaitQueue,
};
use zerocopy::IntoBytes;

use super::{daemon, stats};

/// The capacity in events. A daemon that keeps reading falls behind by a few dozen at most.
const RECORDS_MAX: usize = 4096;
/// The capacity in bytes: about 64 messages of the maximum size.
const BYTES_MAX: usize = 4 << 20;
/// The additional capacity for [`Delivery::Kept`], in events.
const KEPT_MAX: usize = 4096;

/// What happens to an event that the daemon cannot take now.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Delivery {
    /// It is dropped, and the daemon reads the current state instead.
    Dropped,
    /// It waits for the next daemon, because no state would reveal what has happened.
    Kept,
}

struct Record {
    bytes: Vec<u8>,
    delivery: Delivery,
}

#[derive(Default)]
struct Queue {
    records: VecDeque<Record>,
    bytes: usize,
    lost: bool,
}

struct Events {
    queue: Mutex<Queue>,
    // The length of the queue, for wait conditions, which cannot take the mutex.
    waiting: AtomicUsize,
    readable: WaitQueue,
}

static EVENTS: Global<Events> = Global::new();

pub(crate) fn load() -> Result {
    let queue = Mutex::new(lock_class!(c"holon-events"), Queue::default())?;
    let events = Events { queue, waiting: AtomicUsize::new(0), readable: WaitQueue::new()? };
    EVENTS.set(events).map(|_| ())
}

pub(crate) fn unload(token: &Unloading) {
    EVENTS.clear(token);
}

fn record(kind: u16, flags: u16, slot: u32, payload: &[u8]) -> Result<Vec<u8>> {
    let len = u32::try_from(payload.len()).map_err(|_| Errno::E2BIG)?;
    let head =
        Header { len: len.into(), kind: kind.into(), flags: flags.into(), slot: slot.into() };
    let mut bytes = Vec::new();
    bytes.try_reserve_exact(size_of::<Header>() + payload.len())?;
    bytes.extend_from_slice(head.as_bytes());
    bytes.extend_from_slice(payload);
    Ok(bytes)
}

impl Queue {
    fn push(&mut self, kind: u16, slot: u32, payload: &[u8], delivery: Delivery) -> Result {
        let flags = if self.lost { event::FLAG_LOST } else { 0 };
        let bytes = record(kind, flags, slot, payload)?;
        let is_full = match delivery {
            Delivery::Dropped => {
                self.records.len() >= RECORDS_MAX || self.bytes + bytes.len() > BYTES_MAX
            }
            Delivery::Kept => self.records.len() >= RECORDS_MAX + KEPT_MAX,
        };
        if is_full {
            return Err(Errno::ENOSPC);
        }
        self.records.try_reserve(1)?;
        self.bytes += bytes.len();
        self.records.push_back(Record { bytes, delivery });
        self.lost = false;
        Ok(())
    }
}

/// Queues an event if a daemon is attached. Needs process context, but never waits for the daemon.
/// If there is no room, the event is counted as lost and the next one has `FLAG_LOST` set.
pub(crate) fn emit(kind: u16, slot: u32, payload: &[u8]) {
    if daemon::is_attached() {
        enqueue(kind, slot, payload, Delivery::Dropped);
    }
}

/// Like [`emit`] for a small event, but it stays queued until some daemon has read it.
pub(crate) fn emit_kept(kind: u16, slot: u32, payload: &[u8]) {
    enqueue(kind, slot, payload, Delivery::Kept);
}

fn enqueue(kind: u16, slot: u32, payload: &[u8], delivery: Delivery) {
    let Some(events) = EVENTS.get() else { return };
    let mut queue = events.queue.lock();
    match queue.push(kind, slot, payload, delivery) {
        Ok(()) => events.waiting.store(queue.records.len(), Ordering::Release),
        Err(_) => {
            queue.lost = true;
            stats::EVENTS_LOST.add(1);
        }
    }
    drop(queue);
    events.readable.wake_all();
}

/// The most events per second that one [`RateLimit`] admits.
const EVENTS_PER_SECOND_MAX: u64 = 64;
const RECENT_LEN: usize = 256;

/// A rate limit for events that a program can cause at will. Each word has the current second in
/// its upper half.
pub(crate) struct RateLimit {
    /// The keys that were seen, as a hash table without chaining.
    recent: [AtomicU64; RECENT_LEN],
    count: AtomicU64,
}

impl RateLimit {
    pub(crate) const fn new() -> Self {
        Self { recent: [const { AtomicU64::new(0) }; RECENT_LEN], count: AtomicU64::new(0) }
    }

    /// Admits each key once a second, so that one process cannot use up the limit.
    pub(crate) fn admits(&self, key: u32) -> bool {
        let second = (clock::now_ns() / 1_000_000_000) << u32::BITS;
        let entry = second | u64::from(key);
        let next = |count: u64| {
            Some(count.max(second) + 1).filter(|n| *n <= second + EVENTS_PER_SECOND_MAX)
        };
        self.recent[key as usize % RECENT_LEN].swap(entry, Ordering::Relaxed) != entry
            && self.count.fetch_update(Ordering::Relaxed, Ordering::Relaxed, next).is_ok()
    }
}

/// Applies a shared [`RateLimit`]. The low six bits of `key` are ignored, as suits an address.
pub(crate) fn rate_limit_admits(key: u64) -> bool {
    static LIMIT: RateLimit = RateLimit::new();
    LIMIT.admits((key >> 6) as u32)
}

/// Discards the queued events, except those that are kept for the next daemon.
pub(crate) fn clear() {
    let Some(events) = EVENTS.get() else { return };
    let mut queue = events.queue.lock();
    queue.records.retain(|record| record.delivery == Delivery::Kept);
    queue.bytes = queue.records.iter().map(|record| record.bytes.len()).sum();
    queue.lost = false;
    events.waiting.store(queue.records.len(), Ordering::Release);
}

/// Waits for an event, and copies as many whole events as fit. Fails with `EMSGSIZE` if none fits.
pub(crate) fn read(to: UserSlice, blocking: Blocking) -> Result<usize> {
    let events = EVENTS.get().ok_or(Errno::ENODEV)?;
    loop {
        let copied = copy_out(events, to)?;
        if copied != 0 {
            return Ok(copied);
        }
        if blocking == Blocking::DontWait {
            return Err(Errno::EAGAIN);
        }
        let has_event = || events.waiting.load(Ordering::Acquire) != 0;
        events.readable.wait(Mode::Interruptible, None, has_event)?;
    }
}

/// Copies without holding the queue's lock, which `holon-driver` needs too. A fault on the reader's
/// buffer can block on an unresponsive file server or on another node.
fn copy_out(events: &Events, to: UserSlice) -> Result<usize> {
    let mut copied = 0;
    while let Some(record) = take_first(events, to.len() - copied, copied == 0)? {
        if let Err(errno) = to.skip(copied).write(&record.bytes) {
            requeue(events, record);
            return if copied == 0 { Err(errno) } else { Ok(copied) };
        }
        copied += record.bytes.len();
    }
    Ok(copied)
}

/// Removes the first event if it has at most `room` bytes.
fn take_first(events: &Events, room: usize, must_fit: bool) -> Result<Option<Record>> {
    let mut queue = events.queue.lock();
    match queue.records.front() {
        None => return Ok(None),
        Some(record) if record.bytes.len() > room => {
            return if must_fit { Err(Errno::EMSGSIZE) } else { Ok(None) };
        }
        Some(_) => {}
    }
    let first = queue.records.pop_front();
    queue.bytes -= first.as_ref().map_or(0, |record| record.bytes.len());
    events.waiting.store(queue.records.len(), Ordering::Release);
    Ok(first)
}

/// Requeues an event that could not be copied, even if the queue then exceeds its capacity.
fn requeue(events: &Events, record: Record) {
    let mut queue = events.queue.lock();
    if queue.records.try_reserve(1).is_err() {
        queue.lost = true;
        stats::EVENTS_LOST.add(1);
        return;
    }
    queue.bytes += record.bytes.len();
    queue.records.push_front(record);
    events.waiting.store(queue.records.len(), Ordering::Release);
}

pub(crate) fn poll(table: &PollTable<'_>) -> Ready {
    let Some(events) = EVENTS.get() else {
        return Ready { readable: false, hangup: true };
    };
    table.register(&events.readable);
    Ready { readable: events.waiting.load(Ordering::Acquire) != 0, hangup: false }
}
