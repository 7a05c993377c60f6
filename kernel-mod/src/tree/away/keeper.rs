//! Recalls at the node. The driver ends their grants at once. What may wait is done for each view
//! by itself: pages are unmapped or written home, handles go back. The keeper's thread has that
//! done, and sends the receipts.

use alloc::{sync::Arc, vec::Vec};
use core::{
    sync::atomic::{AtomicBool, AtomicU64, Ordering},
    time::Duration,
};

use kapi::{
    alloc::shared,
    clock, lock_class,
    thread::{self, KThread},
    tree::{self, Super},
    wait::Mode,
    workqueue::WorkQueue,
    Errno, Mutex, Result, SpinLock, WaitQueue,
};
use netproto::{
    limits::CHUNK_LEN_MAX,
    msg::tree::{Event, Op, Recall, Receipt},
    Kind, Lane, Slot,
};
use vm_remote::tree::grant::Borrower;
use zerocopy::IntoBytes;

use super::{calls::Ask, client, mapping, view::View, Client};
use crate::port::net;

/// What is stored through a mapping is at home so much later, at most.
const STORES_LATE: Duration = Duration::from_secs(1);
/// Views that are looked after at once.
const TENDED_MAX: u32 = 256;
/// Enough for all events that a home keeps; later ones come with a recall of their own.
const EVENT_FETCHES_MAX: usize = 128;
const PATH_LEN_MAX: usize = 4096;

/// Wakes the keeper, from any context.
pub(super) struct Bell {
    /// A bit for each home whose views need a look.
    homes: AtomicU64,
    queue: WaitQueue,
}

impl Bell {
    pub(super) fn ring(&self, home: Slot) {
        if self.homes.fetch_or(1 << home.get(), Ordering::AcqRel) == 0 {
            self.queue.wake_all();
        }
    }
}

#[derive(Clone, Copy, Default)]
struct Home {
    borrower: Borrower,
    /// The last receipt.
    told: u64,
    sessions: u64,
}

/// How far a view is.
#[derive(Default)]
pub(super) struct Progress {
    is_tended: AtomicBool,
    /// The last of its home's recalls that it is known to have obeyed.
    obeyed: AtomicU64,
}

pub(super) struct Keeper {
    pub(super) tenders: WorkQueue,
    pub(super) bell: Arc<Bell>,
    /// By slot.
    homes: SpinLock<Vec<Home>>,
    thread: Mutex<Option<KThread>>,
}

impl Keeper {
    pub(super) fn new() -> Result<Self> {
        Ok(Self {
            tenders: WorkQueue::new(c"holon_tend", TENDED_MAX)?,
            bell: shared(Bell { homes: 0.into(), queue: WaitQueue::new()? })?,
            homes: SpinLock::new(lock_class!(c"holon-tree-homes"), net::by_slot(Home::default())?)?,
            thread: Mutex::new(lock_class!(c"holon-tree-keeper"), None)?,
        })
    }

    pub(super) fn stop(&self) {
        drop(self.thread.lock().take());
        self.tenders.flush();
    }

    fn with<T>(&self, home: Slot, act: impl FnOnce(&mut Home) -> T) -> T {
        act(&mut self.homes.lock()[home.index()])
    }

    pub(super) fn home_lost(&self, home: Slot) {
        self.with(home, |home| *home = Home { sessions: home.sessions + 1, ..Home::default() });
    }
}

pub(super) fn start(client: &'static Client) -> Result {
    let thread = KThread::spawn(c"holon-keeper", move || run(client))?;
    // Programs at other nodes wait for it.
    thread.set_nice(-15);
    *client.keeper.thread.lock() = Some(thread);
    Ok(())
}

/// So many recalls should have come: else all copies end. On the driver thread.
pub(super) fn expect(client: &Client, home: Slot, count: u64) {
    if client.keeper.with(home, |home| home.borrower.has_missed(count)) {
        let all = Recall::PAGES | Recall::MOVED | Recall::EVENTS;
        client.views_of(home).for_each(|view| view.recall(0, all));
        client.keeper.with(home, |home| home.borrower.obeyed(count));
        client.keeper.bell.ring(home);
    }
}

/// Takes a recall. On the driver thread.
pub(crate) fn recall(home: Slot, recall: &Recall) {
    let Ok(client @ Client { keeper, .. }) = client() else { return };
    let (number, before) = (recall.number.get(), recall.number.get().saturating_sub(1));
    expect(client, home, before);
    let view = client.views.lock().get((home, recall.view.get())).cloned();
    view.iter().for_each(|view| view.recall(recall.handle.get(), recall.flags.get()));
    let is_done = keeper.with(home, |home| {
        home.borrower.obeyed(number);
        recall.flags == 0 && home.told == before
    });
    let (kind, receipt) = (Kind::TREE_RECEIPT, Receipt { number: recall.number });
    if is_done && net::send(home, kind.class(), kind, &[receipt.as_bytes()]).is_ok() {
        keeper.with(home, |home| home.told = number);
    } else {
        keeper.bell.ring(home);
    }
}

fn run(client: &'static Client) {
    let bell = &client.keeper.bell;
    // A bit for each home that has views with something to do when it is due.
    let (mut later, mut due_ns) = (0u64, 0u64);
    while !thread::should_stop() {
        let left = Duration::from_nanos(due_ns.saturating_sub(clock::now_ns()));
        let ready = || thread::should_stop() || bell.homes.load(Ordering::Acquire) != 0;
        // Whatever ended the wait, the loop looks.
        let _ = bell.queue.wait(Mode::Idle, (later != 0).then_some(left), ready);
        let mut homes = bell.homes.swap(0, Ordering::AcqRel);
        let is_due = clock::now_ns() >= due_ns;
        if is_due {
            due_ns = clock::now_ns() + STORES_LATE.as_nanos() as u64;
            homes |= core::mem::take(&mut later);
        }
        for home in Slot::all().filter(|home| homes & (1 << home.get()) != 0) {
            later |= u64::from(look(client, home, is_due)) << home.get();
        }
    }
}

/// Looks at a home's views. Whether one has to be looked at again when it is due.
fn look(client: &'static Client, slot: Slot, is_due: bool) -> bool {
    let before = client.keeper.with(slot, |home| *home);
    let seen = before.borrower.seen();
    let (mut number, mut again) = (seen, false);
    for view in client.views_of(slot) {
        let Progress { is_tended, obeyed } = &view.progress;
        if !is_tended.load(Ordering::Acquire) {
            if !view.has_recalled() {
                obeyed.store(seen, Ordering::Release);
            }
            if view.has_chores(is_due) {
                is_tended.store(true, Ordering::Release);
                let its = view.clone();
                if client.keeper.tenders.push(move || tend(client, &its, seen, is_due)).is_err() {
                    is_tended.store(false, Ordering::Release);
                }
            }
        }
        again |= view.has_chores(true);
        if !view.is_lost() {
            number = number.min(obeyed.load(Ordering::Acquire));
        }
    }
    let is_owed = client.keeper.with(slot, |home| {
        let is_owed = home.sessions == before.sessions && home.told < number;
        home.told = if is_owed { number } else { home.told };
        is_owed
    });
    if is_owed {
        let (kind, receipt) = (Kind::TREE_RECEIPT, Receipt { number: number.into() });
        // Without a session nobody waits for it.
        let _ = net::send_surely(slot, (kind.class(), Lane::Free), kind, &[receipt.as_bytes()]);
    }
    again
}

fn tend(client: &Client, view: &Arc<View>, seen: u64, is_due: bool) {
    let mut below = u64::MAX;
    while let Some((handle, flags)) = view.next_recalled(below) {
        below = handle;
        view.mounted.with(|block| {
            block.recalled(handle);
            if flags & Recall::MOVED != 0 {
                follow(view, block, handle);
            }
        });
        mapping::recalled(view, handle);
        thread::cond_resched();
    }
    if view.take_events() {
        (0..EVENT_FETCHES_MAX).any(|_| raise_events(view) == Ok(false) || view.is_lost());
    }
    view.progress.obeyed.store(seen, Ordering::Release);
    tidy(client, view, is_due);
    view.progress.is_tended.store(false, Ordering::Release);
    client.keeper.bell.ring(view.home);
}

/// Whether the home has more.
fn raise_events(view: &View) -> Result<bool> {
    let mut answer = view.ask(&Ask { room: CHUNK_LEN_MAX, ..Ask::new(Op::EVENTS, 0, 0) })?;
    let mut rest = answer.data();
    while let Ok((event, name, behind)) = Event::decode(rest) {
        let (handle, mask, cookie) = (event.handle.get(), event.mask.get(), event.cookie.get());
        view.mounted.with(|block| block.raise(tree::Event { handle, mask, cookie, name }));
        rest = behind;
    }
    Ok(answer.head()?.value != 0)
}

/// `getcwd` and `..` ask no file system: a directory in which somebody stands has to move here too,
/// or to go.
fn follow(view: &View, block: &Super, handle: u64) {
    if block.is_used(handle) {
        let ask = Ask { room: PATH_LEN_MAX, ..Ask::new(Op::PATH, handle, 0) };
        match view.ask(&ask) {
            Ok(path) => block.walk(path.data()),
            Err(Errno::ENOENT) => block.removed(handle),
            Err(_) => {}
        }
    }
}

fn tidy(client: &Client, view: &Arc<View>, is_due: bool) {
    if is_due {
        view.mounted.with(Super::settle);
        mapping::due(view);
    }
    if view.take_crowded() {
        view.mounted.with(Super::shrink);
    }
    if view.forget_unused(is_due) {
        client.views.lock().remove((view.home, view.id));
        Ask::new(Op::UNMOUNT, 0, 0).tell(view.home, view.id);
    }
}
