//! From triggers that have fired to recalls, and the wait for their receipts.

use alloc::{sync::Arc, vec::Vec};
use core::{
    sync::atomic::{AtomicBool, AtomicU64, Ordering},
    time::Duration,
};

use kapi::{
    alloc::shared,
    lock_class,
    thread::{self, KThread},
    trigger::{Hooks, News, Triggers},
    wait::{Mode, Waited},
    Mutex, Result, RtMutex, RtMutexGuard, SpinLock, WaitQueue,
};
use netproto::{
    msg::tree::{Recall, Reply},
    Instant, Kind, Slot,
};
use vm_remote::tree::grant::Lender;
use zerocopy::IntoBytes;

use super::{events, server};
use crate::{
    port::net,
    tree::{counters, wire},
};

/// How late a mapping elsewhere learns of stores through a mapping here.
const POLL: Duration = Duration::from_millis(100);

pub(super) struct Recalls {
    /// Held from taking a trigger until its recall is sent: they leave in the order of numbers.
    /// Any program of this machine may hold it, and the driver needs it.
    order: RtMutex<()>,
    /// A bit for each node that has to hear that a recall found no room.
    gaps: AtomicU64,
    is_sending: AtomicBool,
    /// By slot.
    lenders: SpinLock<Vec<Lender>>,
    received: WaitQueue,
    fired: Arc<WaitQueue>,
    thread: Mutex<Option<KThread>>,
    pub(super) triggers: Triggers,
}

impl Recalls {
    pub(super) fn new() -> Result<Self> {
        let fired = shared(WaitQueue::new()?)?;
        let lenders = net::by_slot(Lender::default())?;
        let wait = || server().iter().for_each(|server| server.recalls.settle(None));
        Ok(Self {
            gaps: AtomicU64::new(0),
            order: RtMutex::new(lock_class!(c"holon-tree-order"), ())?,
            is_sending: AtomicBool::new(false),
            lenders: SpinLock::new(lock_class!(c"holon-tree-lenders"), lenders)?,
            received: WaitQueue::new()?,
            thread: Mutex::new(lock_class!(c"holon-tree-recaller"), None)?,
            triggers: Triggers::new(fired.clone(), Hooks { wait, event: events::note })?,
            fired,
        })
    }

    pub(super) fn start(&'static self) -> Result {
        *self.thread.lock() = Some(KThread::spawn(c"holon-recall", || self.run())?);
        Ok(())
    }

    pub(super) fn stop(&self) {
        drop(self.thread.lock().take());
    }

    /// For changers that are threads of the kernel, or whose call lasts.
    fn run(&self) {
        let mut polled = net::now();
        while !thread::should_stop() {
            let polls = self.needs_poll();
            let ready =
                || thread::should_stop() || self.triggers.any() || !polls && self.needs_poll();
            // Whatever ended the wait, the loop looks.
            let _ = self.fired.wait(Mode::Idle, polls.then_some(POLL), ready);
            if polls && Duration::from_nanos(net::now().since(polled).as_ns()) >= POLL {
                polled = net::now();
                self.triggers.poll();
            }
            self.send_if_any();
        }
    }

    fn needs_poll(&self) -> bool {
        self.triggers.need_poll() || self.has_gaps()
    }

    fn has_gaps(&self) -> bool {
        self.gaps.load(Ordering::SeqCst) != 0
    }

    pub(super) fn send_if_any(&self) {
        if self.has_gaps() || self.triggers.any() || self.is_sending.load(Ordering::SeqCst) {
            drop(self.send());
        }
    }

    fn send(&self) -> RtMutexGuard<'_, ()> {
        let order = self.order.lock();
        if !self.triggers.any() && !self.has_gaps() {
            return order;
        }
        self.is_sending.store(true, Ordering::SeqCst);
        let gaps = self.gaps.swap(0, Ordering::SeqCst);
        for to in Slot::all().filter(|to| gaps & (1 << to.get()) != 0) {
            // An answer to nobody tells how many there were.
            let recalls = self.lenders.lock()[to.index()].sent().into();
            self.tell(to, Kind::TREE_REPLY, Reply { recalls, ..Reply::default() }.as_bytes());
        }
        while let Some(news) = self.triggers.take() {
            if news.handle != 0 {
                Slot::new(news.slot as u8).into_iter().for_each(|slot| self.recall(slot, news));
            } else if let Ok(server) = server() {
                let views = server.views.lock();
                let of_job = views.iter().filter(|(_, view)| view.job.opener == news.view);
                of_job.for_each(|((slot, view), _)| self.recall(slot, News { view, ..news }));
            }
        }
        self.is_sending.store(false, Ordering::SeqCst);
        order
    }

    fn recall(&self, to: Slot, news: News) {
        let flags = (u64::from(news.pages) * Recall::PAGES)
            | (u64::from(news.moved) * Recall::MOVED)
            | (u64::from(news.events) * Recall::EVENTS);
        let number = self.lenders.lock()[to.index()].recall(net::now(), flags != 0);
        let recall = Recall {
            number: number.into(),
            view: news.view.into(),
            handle: news.handle.into(),
            flags: flags.into(),
        };
        counters::RECALLS.add(1);
        self.tell(to, Kind::TREE_RECALL, recall.as_bytes());
    }

    fn tell(&self, to: Slot, kind: Kind, message: &[u8]) {
        match net::send(to, kind.class(), kind, &[message]) {
            Ok(()) => {}
            Err(_) if net::is_up(to) => {
                self.gaps.fetch_or(1 << to.get(), Ordering::SeqCst);
                self.fired.wake_all();
            }
            Err(_) => self.lenders.lock()[to.index()].lost(),
        }
    }

    /// Before an answer: the number of recalls that it comes behind, and whether all have arrived.
    pub(super) fn answer(&self, to: Slot) -> (u64, bool) {
        let _order = self.send();
        let lender = &mut self.lenders.lock()[to.index()];
        (lender.answer(net::now()), lender.is_settled())
    }

    /// Takes news of a node that may end waits.
    pub(super) fn change(&self, slot: Slot, change: impl FnOnce(&mut Lender, Instant)) {
        let order = self.order.lock();
        let mut lenders = self.lenders.lock();
        change(&mut lenders[slot.index()], net::now());
        let is_settled = lenders.iter().all(Lender::is_settled);
        drop(lenders);
        if is_settled {
            self.triggers.settled();
        }
        drop(order);
        self.received.wake_all();
    }

    /// Waits until no node uses a copy from before now, for a little more than a term at most.
    pub(super) fn settle(&self, asker: Option<Slot>) {
        self.settle_with(Slot::all(), asker);
    }

    /// The same for some nodes.
    pub(super) fn settle_with(&self, slots: impl Iterator<Item = Slot>, asker: Option<Slot>) {
        drop(self.send());
        let term = wire::term();
        // Terms that begin from now on come behind the recalls.
        let end = net::now().after(term.plus(term.over(10)));
        for slot in slots {
            let wait = self.lenders.lock()[slot.index()].wait(term, Some(slot) == asker);
            let Some(wait) = wait else { continue };
            let left = Duration::from_nanos(wait.until.min(end).since(net::now()).as_ns());
            let has = || self.lenders.lock()[slot.index()].has(wait.number);
            if !left.is_zero()
                && self.received.wait(Mode::Killable, Some(left), has) == Ok(Waited::TimedOut)
            {
                counters::RECEIPTS_LATE.add(1);
            }
        }
    }
}
