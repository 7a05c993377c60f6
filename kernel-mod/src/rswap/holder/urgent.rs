//! Replies to GET requests, for which a task on the owner is waiting in a page fault.
//!
//! The softirq cannot take the holder's mutex, so it queues each request for the high-priority
//! thread `holon-lend-now`. A GET thus costs one wakeup, and bypasses the transport thread.

use alloc::collections::VecDeque;

use kapi::{lock_class, net::udp::Scratch, thread, wait::Mode, Result, SpinLock, WaitQueue};
use netproto::{
    fault_reply::Subject,
    msg::rswap::{BatchFlags, Item, PageCheck, Status, SwapGet},
};
use vm_remote::rswap::Peer;

use super::{HolderDriver, DRIVER};
use crate::{
    net::{self, PageReply},
    rswap::{peers, stats},
};

/// The capacity of the queue. Further requests are dropped, and their owners repeat them.
const QUEUE_LEN: usize = 512;

/// The pending requests. The queue is preallocated, because it is filled in softirq context.
pub(super) struct GetQueue {
    queue: SpinLock<VecDeque<(Peer, SwapGet)>>,
    wake: WaitQueue,
}

impl GetQueue {
    pub(super) fn new() -> Result<Self> {
        let mut queue = VecDeque::new();
        queue.try_reserve_exact(QUEUE_LEN)?;
        let queue = SpinLock::new(lock_class!(c"holon-lend-asked"), queue)?;
        Ok(Self { queue, wake: WaitQueue::new()? })
    }

    fn push(&self, from: Peer, get: SwapGet) {
        let mut queue = self.queue.lock();
        if queue.len() >= QUEUE_LEN {
            return stats::GETS_DROPPED.add(1);
        }
        queue.push_back((from, get));
        drop(queue);
        self.wake.wake_all();
    }

    fn pop(&self) -> Option<(Peer, SwapGet)> {
        self.queue.lock().pop_front()
    }

    fn is_empty(&self) -> bool {
        self.queue.lock().is_empty()
    }
}

/// Queues a GET, in softirq context.
pub(crate) fn handle_get(from: Peer, get: SwapGet) {
    if let Some(driver) = DRIVER.get() {
        driver.gets.push(from, get);
    }
}

pub(super) fn run(driver: &HolderDriver, mut scratch: Scratch) {
    let gets = &driver.gets;
    while !thread::should_stop() {
        while let Some((from, get)) = gets.pop() {
            // The owner repeats its request if the reply cannot be sent.
            let _ = reply(driver, from, &get, &mut scratch);
            thread::cond_resched();
        }
        let ready = || thread::should_stop() || !gets.is_empty();
        // An idle wait without a timeout cannot fail.
        let _ = gets.wake.wait(Mode::Idle, None, ready);
    }
}

fn reply(driver: &HolderDriver, from: Peer, get: &SwapGet, scratch: &mut Scratch) -> Result {
    let &SwapGet { request, entry, generation, flags } = get;
    let again = flags.contains(BatchFlags::RETRY);
    let mut send = |status, check, content: &[u8]| {
        let subject = Subject::Swapped { entry, generation, status };
        net::send_reply(
            from.slot,
            &PageReply { request, subject, check, is_retry: again, content },
            scratch,
        )
    };
    let mut guard = driver.state.lock();
    // `Gone` makes the owner abandon its copy, so of the peers that are not up, only a dead one
    // gets a reply. The lock order requires dropping the state before consulting the peer table.
    let known = guard.as_mut().filter(|state| state.up[from.slot.index()] == Some(from));
    let Some(state) = known else {
        drop(guard);
        return if is_dead(from) { send(Status::Gone, PageCheck::NONE, &[]) } else { Ok(()) };
    };
    let item =
        Item { position: 0, status: Status::Request, entry, check: PageCheck::NONE, generation };
    match state.machine.fetch(from, &item) {
        Ok((frame, check)) => match state.frames.content(frame, check) {
            // The lock keeps the frame from being reused during the send.
            Some(content) => send(Status::Done, check, content),
            None => send(Status::Gone, PageCheck::NONE, &[]),
        },
        Err(status) => send(status, PageCheck::NONE, &[]),
    }
}

fn is_dead(peer: Peer) -> bool {
    peers::get().is_ok_and(|peers| peers.is_dead(peer))
}
