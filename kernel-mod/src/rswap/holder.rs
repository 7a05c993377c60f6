//! The holder: stores other nodes' pages in this node's memory.
//!
//! | context | file | work |
//! |---|---|---|
//! | transport thread | [`serve`] | replies to RESERVE, STORE, FETCH and RELEASE |
//! | `holon-lend-now` | [`urgent`] | replies to GET, for which a remote task is waiting |
//! | `holon-lend` | [`worker`] | allocates and frees frames, sends OFFER and HAND_BACK |
//! | reclaim | this one | frees unreserved frames |
//!
//! # States
//! The [`State`] is allocated when the first peer connects, with tables sized for `lend_max_mb`. If
//! that limit is raised, the state is replaced once no frame is reserved or occupied. The new state
//! inherits the tombstones, because old STOREs may still be in flight.
//!
//! # Locking
//! One mutex protects the state machine and the frames. It stays locked while a reply is copied out
//! of a frame, so the frame cannot be reused meanwhile. A task may enter reclaim with the mutex
//! held, so the shrinker only tries to lock it. Softirq context takes only the GET queue's
//! spinlock.
//!
//! # Invariants
//! - Every frame that the state machine knows has a page in [`Frames`].
//! - A reserved frame is never returned to the kernel, so a STORE needs no new frame.
//! - A module reference is held while any page is stored here.

mod frames;
mod serve;
mod sysctls;
mod urgent;
mod worker;

use alloc::vec::Vec;
use core::sync::atomic::{AtomicBool, AtomicU64, AtomicU8, Ordering};

use kapi::{
    alloc::Memory,
    clock, lock_class,
    mm::{
        page::{Page, PAGE_LEN},
        shrinker::{numa_node_of, Reclaim, Shrinker},
    },
    module::{ModuleRef, Unloading},
    net::udp::Scratch,
    thread::KThread,
    Global, Mutex, Result, WaitQueue,
};
use netproto::{
    limits::SLOT_COUNT,
    msg::{
        page::HeldPage,
        rswap::{Item, PageCheck, Status},
    },
    Class, Duration, Kind, Message, Slot,
};
use vm_remote::rswap::{
    holder::{Config, Frame, Holder},
    lending::{Lending, LendingMode},
    Peer,
};

use self::frames::Frames;
pub(super) use self::{sysctls::entries, urgent::handle_get};
use super::{content, peers, stats};
use crate::{net, pager::PageVisitor};

/// The interval between HAND_BACK messages to one owner, before `timescale` is applied.
const HAND_BACK_PAUSE: Duration = Duration::from_ms(200);
/// The table has room for one tombstone per this many frames.
const FRAMES_PER_TOMBSTONE: u32 = 8;
const TOMBSTONES_MIN: u32 = 4096;
/// The number of buckets to scan before the lock is dropped to let requests through.
const SCAN_STEP: u32 = 1024;
/// How long no frames are allocated after the shrinker has run, so as not to undo its work.
const SHRINK_BACKOFF_NS: u64 = 2_000_000_000;
/// Reclaim wakes the worker only if its last pass is older than this.
const RECLAIM_WAKE_INTERVAL_NS: u64 = 100_000_000;
/// The maximum number of frames that one call of the shrinker frees.
const SCAN_MAX: u64 = 256;

struct State {
    machine: Holder,
    frames: Frames,
    /// The buffer into which [`with_held`] decompresses a page.
    scratch: Page,
    lending: Lending,
    lending_mode: LendingMode,
    /// The number of spare frames last offered to each slot in its current session.
    offered: Vec<Option<u32>>,
    /// The reachable incarnation of each slot.
    up: Vec<Option<Peer>>,
    /// The module reference that prevents an unload while pages are stored here.
    hold: Option<ModuleRef>,
}

struct HolderDriver {
    state: Mutex<Option<State>>,
    wake: WaitQueue,
    wake_pending: AtomicBool,
    lending_mode: AtomicU8,
    /// The numbers of unreserved and reserved frames, which the shrinker reads without the lock.
    free: AtomicU64,
    reserved: AtomicU64,
    last_pass_ns: AtomicU64,
    backoff_until_ns: AtomicU64,
    gets: urgent::GetQueue,
    services: Mutex<Option<([KThread; 2], Shrinker)>>,
}

static DRIVER: Global<HolderDriver> = Global::new();

/// A snapshot of the lent memory, in frames.
#[derive(Clone, Copy, Default)]
pub(super) struct Snapshot {
    /// The current limit on the number of frames.
    pub(super) max_frames: u32,
    pub(super) frames: u32,
    pub(super) reserved: u32,
    pub(super) held: u32,
    pub(super) tombstones: u32,
    /// Whether the node is short of memory.
    pub(super) is_short: bool,
    /// Whether all pages are being handed back.
    pub(super) is_draining: bool,
}

/// Registers the shrinker and starts the holder's threads.
pub(super) fn load() -> Result {
    sysctls::load();
    let driver = DRIVER.set(HolderDriver {
        state: Mutex::new(lock_class!(c"holon-lend"), None)?,
        wake: WaitQueue::new()?,
        wake_pending: AtomicBool::new(false),
        lending_mode: AtomicU8::new(0),
        free: AtomicU64::new(0),
        reserved: AtomicU64::new(0),
        last_pass_ns: AtomicU64::new(0),
        backoff_until_ns: AtomicU64::new(0),
        gets: urgent::GetQueue::new()?,
        services: Mutex::new(lock_class!(c"holon-lend-doors"), None)?,
    })?;
    let shrinker = Shrinker::new(c"holon-lend", &SPARE_FRAMES, SHRINKER_BATCH)?;
    let scratch = Scratch::new()?;
    let worker = KThread::spawn(c"holon-lend", move || worker::run(driver))?;
    let server = KThread::spawn(c"holon-lend-now", move || urgent::run(driver, scratch))?;
    // A remote page fault must not wait behind this node's own workload.
    server.set_realtime();
    *driver.services.lock() = Some(([worker, server], shrinker));
    Ok(())
}

/// Stops the threads and unregisters the shrinker.
pub(super) fn stop() {
    if let Some(driver) = DRIVER.get() {
        let services = driver.services.lock().take();
        drop(services);
    }
}

pub(super) fn unload(token: &Unloading) {
    stop();
    DRIVER.clear(token);
}

/// The number of pages stored here for other nodes.
pub(super) fn held() -> u64 {
    u64::from(snapshot().held)
}

pub(super) fn snapshot() -> Snapshot {
    let Some(driver) = DRIVER.get() else { return Snapshot::default() };
    let current = driver.with(|state| Snapshot {
        max_frames: sysctls::limits(state.frames.capacity()).max,
        frames: state.machine.frames(),
        reserved: state.machine.reserved(),
        held: state.machine.held(),
        tombstones: state.machine.tombstones(),
        is_short: state.lending.is_short(),
        is_draining: state.lending_mode == LendingMode::Draining,
    });
    current.unwrap_or(Snapshot { max_frames: sysctls::lend_max(), ..Snapshot::default() })
}

/// The number of pages held for an owner, and its reservation.
pub(super) fn usage_of(slot: Slot) -> (u32, u32) {
    DRIVER
        .get()
        .and_then(|driver| driver.with(|state| state.machine.usage_of(slot)))
        .unwrap_or((0, 0))
}

/// Sets whether this node lends memory. The worker applies the change asynchronously.
pub(crate) fn set_lending_mode(mode: LendingMode) {
    if let Some(driver) = DRIVER.get() {
        let number = match mode {
            LendingMode::Open => 0,
            LendingMode::Closed => 1,
            LendingMode::Draining => 2,
        };
        driver.lending_mode.store(number, Ordering::Release);
        driver.wake_worker();
    }
}

/// The mode that was last requested.
pub(crate) fn lending_mode() -> LendingMode {
    DRIVER.get().map_or(LendingMode::Open, HolderDriver::lending_mode)
}

/// Passes a page that is held for `owner` to `visit`, so that a process which has moved here gets
/// it without a transfer. Returns false if the page is absent or fails the given checksum.
pub(crate) fn with_held(owner: Slot, page: (&HeldPage, u32), visit: PageVisitor<'_>) -> bool {
    let peer = net::incarnation_of(owner).map(|incarnation| Peer { slot: owner, incarnation });
    let (Some(driver), Some(peer)) = (DRIVER.get(), peer) else { return false };
    driver.with(|state| state.visit_page(peer, page, visit)).unwrap_or(false)
}

/// Handles a RESERVE, STORE, FETCH or RELEASE on the transport thread.
pub(super) fn handle_message(from: Peer, message: &Message) {
    let Some(driver) = DRIVER.get() else { return };
    // Without a state, nothing has been offered yet. The request is dropped, and the owner retries.
    let is_valid = driver.with(|state| serve::handle_request(state, from, message));
    if is_valid == Some(false) {
        stats::REFUSED_MESSAGES.add(1);
    }
    if message.kind == Kind::SWAP_RESERVE {
        driver.wake_worker();
    }
}

/// Fault injection: corrupts every frame.
#[cfg(feature = "selftest")]
pub(super) fn corrupt_frames() {
    if let Some(driver) = DRIVER.get() {
        driver.with(|state| state.frames.corrupt());
    }
}

pub(super) fn peer_up(peer: Peer) {
    if let Some(driver) = DRIVER.get() {
        driver.with(|state| state.peer_up(peer));
        driver.wake_worker();
    }
}

pub(super) fn peer_silent(peer: Peer) {
    if let Some(driver) = DRIVER.get() {
        driver.with(|state| {
            state.up[peer.slot.index()] = None;
            state.machine.peer_silent(peer);
        });
    }
}

pub(super) fn peer_dead(peer: Peer) {
    if let Some(driver) = DRIVER.get() {
        driver.with(|state| {
            state.up[peer.slot.index()] = None;
            state.machine.peer_dead(peer);
        });
        driver.wake_worker();
    }
}

/// The holder queues no output: owners repeat their requests, and the worker repeats its offers.
pub(super) fn writable(_slot: Slot, _class: Class) {}

impl HolderDriver {
    /// Runs `act` on the state, if it exists. Then updates the shrinker's counts, and drops the
    /// module reference if no page is left.
    fn with<T>(&self, act: impl FnOnce(&mut State) -> T) -> Option<T> {
        let mut guard = self.state.lock();
        let state = guard.as_mut()?;
        let result = act(state);
        if state.machine.held() == 0 {
            state.hold = None;
        }
        self.free.store(u64::from(state.machine.idle()), Ordering::Relaxed);
        self.reserved.store(u64::from(state.machine.reserved()), Ordering::Relaxed);
        Some(result)
    }

    fn wake_worker(&self) {
        if !self.wake_pending.swap(true, Ordering::AcqRel) {
            self.wake.wake_all();
        }
    }

    fn lending_mode(&self) -> LendingMode {
        match self.lending_mode.load(Ordering::Acquire) {
            0 => LendingMode::Open,
            1 => LendingMode::Closed,
            _ => LendingMode::Draining,
        }
    }

    /// Allocates the state once a peer is up, or replaces an unused state that is too small.
    fn ensure_capacity(&self) {
        let wanted = sysctls::lend_max();
        let is_needed = self
            .with(|state| wanted > state.frames.capacity() && state.machine.is_unused())
            .unwrap_or(wanted > 0);
        let Some(peers) = peers::get().ok().filter(|peers| is_needed && peers.any_up()) else {
            return;
        };
        match State::new(wanted) {
            Ok(state) => peers.with_up(|up| self.install(state, up)),
            Err(errno) => log::warn!("cannot allocate the tables for lending memory: {errno}"),
        }
    }

    fn install(&self, mut state: State, up: &mut dyn Iterator<Item = Peer>) {
        let mut guard = self.state.lock();
        if guard.as_ref().is_none_or(|old| state.machine.take_over(&old.machine)) {
            up.for_each(|peer| state.peer_up(peer));
            let old = guard.replace(state);
            drop(guard);
            drop(old);
        }
    }
}

impl State {
    fn new(frames: u32) -> Result<Self> {
        let tombstones = (frames / FRAMES_PER_TOMBSTONE).max(TOMBSTONES_MIN);
        let hand_back_pause = HAND_BACK_PAUSE.times(u64::from(net::timescale()));
        let machine = Holder::new(Config { frames, tombstones, hand_back_pause, step: SCAN_STEP })?;
        let (mut offered, mut up) = (Vec::new(), Vec::new());
        offered.try_reserve_exact(usize::from(SLOT_COUNT))?;
        up.try_reserve_exact(usize::from(SLOT_COUNT))?;
        offered.resize(usize::from(SLOT_COUNT), None);
        up.resize(usize::from(SLOT_COUNT), None);
        let (frames, lending) = (Frames::new(frames)?, Lending::default());
        // The page lives as long as the state, so it must not be in memory that can be unplugged.
        let scratch = Page::new_noretry()?;
        Ok(Self {
            machine,
            frames,
            scratch,
            lending,
            lending_mode: LendingMode::Open,
            offered,
            up,
            hold: None,
        })
    }

    fn peer_up(&mut self, peer: Peer) {
        self.machine.peer_up(peer);
        self.up[peer.slot.index()] = Some(peer);
        self.offered[peer.slot.index()] = None;
    }

    /// Applies the lending mode and the pressure target to the state machine.
    fn apply_policy(&mut self, mode: LendingMode, pressure: Option<u32>) {
        match mode {
            LendingMode::Draining => self.machine.drain(),
            LendingMode::Open | LendingMode::Closed => {
                if self.lending_mode == LendingMode::Draining {
                    self.machine.undrain();
                }
                self.machine.set_pressure(pressure);
            }
        }
        self.lending_mode = mode;
    }

    /// Takes the module reference if necessary. Returns false if the module is being unloaded.
    fn pin_module(&mut self) -> bool {
        if self.hold.is_none() {
            self.hold = ModuleRef::new();
        }
        self.hold.is_some()
    }

    /// Copies `content` into a frame, and returns the copy.
    fn fill(&mut self, frame: Frame, content: Option<&[u8]>) -> Option<&[u8]> {
        let content = content?;
        let bytes = self.frames.bytes_mut(frame)?.get_mut(..content.len())?;
        bytes.copy_from_slice(content);
        Some(bytes)
    }

    fn visit_page(
        &mut self,
        from: Peer,
        (page, page_sum): (&HeldPage, u32),
        visit: PageVisitor<'_>,
    ) -> bool {
        let &HeldPage { entry, generation } = page;
        let (status, check) = (Status::Request, PageCheck::NONE);
        let found =
            self.machine.fetch(from, &Item { position: 0, status, entry, check, generation });
        let Some((frame, check)) = found.ok() else { return false };
        let Some(content) = self.frames.content(frame, check) else { return false };
        // The owner cannot verify this page, so do it here. On a mismatch, it is fetched normally.
        let is_valid = page_sum == check.sum && PageCheck::of(content) == check;
        let page = self.scratch.bytes_mut();
        let is_decoded = is_valid && content::decode(content, page);
        if is_decoded {
            visit(page);
        }
        is_decoded
    }

    /// Turns a page into a frame. If no more are accepted, frees the page and returns false.
    fn add_frame(&mut self, page: Page) -> bool {
        let Ok(frame) = self.frames.insert(page) else { return false };
        let is_added = self.machine.add_frame(frame);
        if !is_added {
            self.frames.remove(frame);
        }
        is_added
    }

    /// Removes an unreserved frame, and returns its page.
    fn take_frame(&mut self) -> Option<Page> {
        let frame = self.machine.take_frame()?;
        self.frames.remove(frame)
    }
}

/// The shrinker for unreserved frames. Reserved frames can only be requested back from their
/// owners, so for those it wakes the worker.
struct SpareFrames;

static SPARE_FRAMES: SpareFrames = SpareFrames;

/// The kernel's default shrinker batch.
const SHRINKER_BATCH: u32 = 128;

impl Reclaim for SpareFrames {
    fn count(&self, _node: u32) -> u64 {
        let Some(driver) = DRIVER.get() else { return 0 };
        let since = clock::now_ns().saturating_sub(driver.last_pass_ns.load(Ordering::Relaxed));
        if driver.reserved.load(Ordering::Relaxed) > 0 && since > RECLAIM_WAKE_INTERVAL_NS {
            driver.wake_worker();
        }
        driver.free.load(Ordering::Relaxed)
    }

    fn scan(&self, node: u32, pages: u64) -> Option<u64> {
        let driver = DRIVER.get()?;
        // The lock's holder may be the task that is reclaiming, or may be waiting for it.
        let mut guard = driver.state.try_lock()?;
        let Some(state) = guard.as_mut() else { return Some(0) };
        let (mut freed, mut freed_on_node) = (0, 0);
        while freed < pages.min(SCAN_MAX) {
            let Some(page) = state.take_frame() else { break };
            freed_on_node += u64::from(numa_node_of(&page) == node);
            freed += 1;
        }
        driver.backoff_until_ns.store(clock::now_ns() + SHRINK_BACKOFF_NS, Ordering::Relaxed);
        driver.free.fetch_sub(freed.min(driver.free.load(Ordering::Relaxed)), Ordering::Relaxed);
        sysctls::FRAMES_SHRUNK.add(freed);
        Some(freed_on_node)
    }
}

/// The available memory, in pages.
fn available() -> u64 {
    Memory::now().available / PAGE_LEN as u64
}
