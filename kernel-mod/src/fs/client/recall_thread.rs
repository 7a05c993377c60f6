//! Handles recalls on the client. A recall ends a lease and invalidates the data cached under it,
//! and the client then sends an ack to the home.
//!
//! The driver thread ends a lease at once. Everything that can block runs in work items, which the
//! `holon-keeper` thread starts: each mount has one for each [`WorkKind`], and a file with dirty
//! pages or reads in flight gets its own. Every work item sends its own acks, so a slow file or
//! mount delays no other. An ack that cannot be queued is dropped: the home repeats its recall.

use alloc::{sync::Arc, vec::Vec};
use core::{
    sync::atomic::{AtomicBool, AtomicU64, Ordering},
    time::Duration,
};

use kapi::{
    alloc::shared,
    clock,
    fs::client::{self, SuperBlock},
    lock_class,
    thread::{self, KThread},
    wait::Mode,
    workqueue::WorkQueue,
    Errno, Mutex, Result, SpinLock, WaitQueue,
};
use netproto::{
    limits::CHUNK_LEN_MAX,
    msg::fs::{Event, Op, Recall, RecallAck},
    Kind, Slot,
};
use vm_remote::fs::lease::RecallSequence;
use zerocopy::IntoBytes;

use super::{
    calls::RequestArgs,
    client, mapping,
    mount::{Mount, Stale},
    Client,
};
use crate::net;

/// The interval at which stores through mappings are written back to the home.
const WRITEBACK_INTERVAL: Duration = Duration::from_secs(1);
/// Work items that run at once: the most that a workqueue allows.
const WORKERS_MAX: u32 = 2048;
/// Enough requests to fetch all events that a home can queue. Later events have their own recall.
const EVENT_FETCHES_MAX: usize = 128;
const PATH_LEN_MAX: usize = 4096;

/// Wakes the `holon-keeper` thread from any context.
pub(super) struct Waker {
    /// A bit for each home whose mounts may have work.
    homes: AtomicU64,
    queue: WaitQueue,
}

impl Waker {
    pub(super) fn wake(&self, home: Slot) {
        if self.homes.fetch_or(1 << home.get(), Ordering::AcqRel) == 0 {
            self.queue.wake_all();
        }
    }
}

/// The kinds of background work of a mount. They run concurrently, so that an ack for pages
/// never waits for a directory lock or for an unrelated request.
#[derive(Clone, Copy)]
pub(super) enum WorkKind {
    /// Invalidates recalled pages, and starts the periodic writeback.
    Pages,
    /// Raises inotify events.
    Events,
    /// Follows renames, and returns unused handles.
    Names,
}

const WORK_KINDS: [WorkKind; 3] = [WorkKind::Pages, WorkKind::Events, WorkKind::Names];

/// For each [`WorkKind`] of a mount, whether its work item is queued or running.
#[derive(Default)]
pub(super) struct BusyFlags([AtomicBool; WORK_KINDS.len()]);

/// The `holon-keeper` thread, its workqueue, and the last recall seen from each home.
pub(super) struct RecallThread {
    pub(super) workers: WorkQueue,
    pub(super) waker: Arc<Waker>,
    /// The recall state of each home, indexed by slot.
    homes: SpinLock<Vec<RecallSequence>>,
    thread: Mutex<Option<KThread>>,
}

impl RecallThread {
    pub(super) fn new() -> Result<Self> {
        let homes = net::by_slot(RecallSequence::default())?;
        Ok(Self {
            workers: WorkQueue::new(c"holon_tend", WORKERS_MAX)?,
            waker: shared(Waker { homes: 0.into(), queue: WaitQueue::new()? })?,
            homes: SpinLock::new(lock_class!(c"holon-tree-homes"), homes)?,
            thread: Mutex::new(lock_class!(c"holon-tree-keeper"), None)?,
        })
    }

    pub(super) fn stop(&self) {
        drop(self.thread.lock().take());
        self.workers.flush();
    }

    fn with<T>(&self, home: Slot, act: impl FnOnce(&mut RecallSequence) -> T) -> T {
        act(&mut self.homes.lock()[home.index()])
    }

    pub(super) fn home_lost(&self, home: Slot) {
        self.with(home, |sequence| *sequence = RecallSequence::default());
    }
}

pub(super) fn start(client: &'static Client) -> Result {
    let thread = KThread::spawn(c"holon-keeper", move || run(client))?;
    // Writers on other nodes wait for the acks that this thread's work sends.
    thread.set_nice(-15);
    *client.recall_thread.thread.lock() = Some(thread);
    Ok(())
}

/// Ends all leases from a home if fewer than `count` of its recalls have arrived. Runs on the
/// driver thread.
pub(super) fn check_sequence(client: &Client, home: Slot, count: u64) {
    if client.recall_thread.with(home, |sequence| sequence.has_missed(count)) {
        for mount in client.mounts_of(home) {
            mount.note_recall(count);
            mount.recall(0, Recall::PAGES | Recall::MOVED | Recall::EVENTS, 0);
        }
        client.recall_thread.with(home, |sequence| sequence.advance(count));
    }
}

/// Handles a recall. On the driver thread.
pub(crate) fn recall(home: Slot, recall: &Recall) {
    let Ok(client) = client() else { return };
    let (number, flags) = (recall.number.get(), recall.flags.get());
    check_sequence(client, home, number.saturating_sub(1));
    let mount = client.mounts.lock().get((home, recall.mount.get())).cloned();
    if flags & Recall::REVOKED != 0 {
        mount.iter().for_each(|mount| mount.mark_lost());
        return;
    }
    mount.iter().for_each(|mount| mount.note_recall(number));
    let deferred = mount.map_or(0, |mount| mount.recall(recall.handle.get(), flags, number));
    client.recall_thread.with(home, |sequence| sequence.advance(number));
    // The ack for the pages will cover the lease too.
    if deferred & Recall::PAGES == 0 {
        let Recall { number, mount, handle, .. } = *recall;
        let flags = (flags & !deferred | RecallAck::LEASES).into();
        send_ack(home, &RecallAck { number, mount, handle, flags });
    }
}

fn send_ack(home: Slot, ack: &RecallAck) {
    let kind = Kind::FS_RECALL_ACK;
    let _ = net::send(home, kind.class(), kind, &[ack.as_bytes()]);
}

/// Reports deferred work as complete. Number 0 means that the home does not wait for it.
fn acknowledge(mount: &Mount, handle: u64, flags: u64, number: u64) {
    if number != 0 && !mount.is_lost() {
        let [number, id, handle, flags] = [number, mount.id, handle, flags].map(Into::into);
        send_ack(mount.home, &RecallAck { number, mount: id, handle, flags });
    }
}

fn run(client: &'static Client) {
    let waker = &client.recall_thread.waker;
    // `later` has a bit for each home whose mounts have periodic work, which is due at `due_ns`.
    let (mut later, mut due_ns) = (0u64, 0u64);
    while !thread::should_stop() {
        let left = Duration::from_nanos(due_ns.saturating_sub(clock::now_ns()));
        let ready = || thread::should_stop() || waker.homes.load(Ordering::Acquire) != 0;
        // The loop checks for all kinds of work, however the wait ends.
        let _ = waker.queue.wait(Mode::Idle, (later != 0).then_some(left), ready);
        let mut homes = waker.homes.swap(0, Ordering::AcqRel);
        let is_due = clock::now_ns() >= due_ns;
        if is_due {
            due_ns = clock::now_ns() + WRITEBACK_INTERVAL.as_nanos() as u64;
            homes |= core::mem::take(&mut later);
        }
        for home in Slot::all().filter(|home| homes & (1 << home.get()) != 0) {
            later |= u64::from(start_work(client, home, is_due)) << home.get();
        }
    }
}

/// Starts the work of a home's mounts. Returns whether any has to be checked again periodically.
fn start_work(client: &'static Client, home: Slot, is_due: bool) -> bool {
    let mut again = false;
    for mount in client.mounts_of(home) {
        for (kind, is_busy) in WORK_KINDS.into_iter().zip(&mount.busy.0) {
            if !is_busy.load(Ordering::Acquire) && mount.has_work(kind, is_due) {
                is_busy.store(true, Ordering::Release);
                let mount = mount.clone();
                if client
                    .recall_thread
                    .workers
                    .push(move || work(client, &mount, kind, is_due))
                    .is_err()
                {
                    is_busy.store(false, Ordering::Release);
                }
            }
            again |= mount.has_work(kind, true);
        }
    }
    again
}

fn work(client: &'static Client, mount: &Arc<Mount>, kind: WorkKind, is_due: bool) {
    match kind {
        WorkKind::Pages => invalidate_all(client, mount, is_due),
        WorkKind::Events => {
            if let Some(number) = mount.take_events() {
                (0..EVENT_FETCHES_MAX).any(|_| raise_events(mount) == Ok(false) || mount.is_lost());
                acknowledge(mount, 0, Recall::EVENTS, number);
            }
        }
        WorkKind::Names => {
            let mut below = u64::MAX;
            while let Some((handle, number)) = mount.next_moved(below) {
                below = handle;
                mount.mounted.with(|sb| follow_rename(mount, sb, handle));
                acknowledge(mount, handle, Recall::MOVED, number);
                thread::cond_resched();
            }
            release_unused(client, mount, is_due);
        }
    }
    mount.busy.0[kind as usize].store(false, Ordering::Release);
    client.recall_thread.waker.wake(mount.home);
}

fn invalidate_all(client: &'static Client, mount: &Arc<Mount>, is_due: bool) {
    let mut below = u64::MAX;
    while let Some(stale) = mount.next_stale(below) {
        below = stale.handle;
        let mut may_wait = stale.may_be_dirty;
        mount.mounted.with(|sb| may_wait |= sb.is_being_read(stale.handle));
        if !may_wait || !invalidate_later(client, mount, stale) {
            invalidate(mount, stale);
        }
        thread::cond_resched();
    }
    if is_due {
        mount.mounted.with(SuperBlock::start_writeback);
    }
}

/// Queues a separate work item to invalidate a file. Returns whether that has succeeded.
fn invalidate_later(client: &Client, mount: &Arc<Mount>, stale: Stale) -> bool {
    let owned = mount.clone();
    let work = move || {
        invalidate(&owned, stale);
        owned.end_invalidation(stale.handle);
    };
    let undo = |_: &Errno| mount.end_invalidation(stale.handle);
    mount.begin_invalidation(stale.handle)
        && client.recall_thread.workers.push(work).inspect_err(undo).is_ok()
}

fn invalidate(mount: &Arc<Mount>, stale: Stale) {
    mount.mounted.with(|sb| sb.invalidate(stale.handle));
    mapping::recalled(mount, stale.handle);
    acknowledge(mount, stale.handle, Recall::PAGES, stale.number);
}

/// Fetches a batch of inotify events and raises them. Returns whether the home has more.
fn raise_events(mount: &Mount) -> Result<bool> {
    let mut response = mount.request(&RequestArgs {
        reply_capacity: CHUNK_LEN_MAX,
        ..RequestArgs::new(Op::EVENTS, 0, 0)
    })?;
    let (mut rest, mut last) = (response.data(), None);
    while let Ok((event, name, behind)) = Event::decode(rest) {
        let (handle, mask, cookie) = (event.handle.get(), event.mask.get(), event.cookie.get());
        mount.mounted.with(|sb| {
            sb.notify(client::Event { handle, mask, cookie, name });
            if last.replace((handle, mask)) != Some((handle, mask)) {
                sb.narrow_watch(handle, mask);
            }
        });
        rest = behind;
    }
    Ok(response.header()?.value != 0)
}

/// `getcwd`, `..` and `/proc/self/fd` use the dentry without asking the file system. So a file or
/// directory that is in use has to be renamed or unhashed here too.
fn follow_rename(mount: &Mount, sb: &SuperBlock, handle: u64) {
    if sb.is_used(handle) {
        let request =
            RequestArgs { reply_capacity: PATH_LEN_MAX, ..RequestArgs::new(Op::PATH, handle, 0) };
        match mount.request(&request) {
            Ok(mut path) => {
                let is_only_name = path.header().is_ok_and(|head| head.value != 0);
                sb.move_dentry(handle, path.data(), is_only_name);
            }
            Err(Errno::ENOENT) => sb.unhash(handle),
            Err(_) => {}
        }
    }
}

fn release_unused(client: &Client, mount: &Arc<Mount>, is_due: bool) {
    if is_due {
        mapping::recheck_contested(mount);
    }
    if mount.take_needs_shrink() {
        mount.mounted.with(SuperBlock::shrink);
    }
    if mount.forget_unused(is_due) {
        client.mounts.lock().remove((mount.home, mount.id));
        RequestArgs::new(Op::UNMOUNT, 0, 0).send_one_way(mount.home, mount.id);
    }
}
