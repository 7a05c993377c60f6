//! Queues control messages while a peer's link has no room for them. Exits, signals and directory
//! replies are sent only once, so they must be delivered in order for as long as the session lasts.

use alloc::{collections::VecDeque, vec::Vec};

use kapi::{lock_class, Errno, Mutex, Result};
use netproto::{limits::SLOT_COUNT, Class, Kind, SendError, Slot};

use crate::net;

/// The most messages that may be queued for one peer. If a link falls further behind, its session
/// is ended, from which both nodes can recover.
const MESSAGES_MAX: usize = 1 << 14;
/// The most bytes that may be queued for one peer, which bounds the memory that a slow peer pins.
const BYTES_MAX: usize = 16 << 20;

struct QueuedMessage {
    class: Class,
    kind: Kind,
    payload: Vec<u8>,
}

/// The queued messages for one peer.
struct Queue {
    messages: VecDeque<QueuedMessage>,
    bytes: usize,
}

/// The messages that wait for room in their link, with one queue for each peer.
pub(crate) struct Outbox(Mutex<Vec<Queue>>);

impl Outbox {
    pub(crate) fn new() -> Result<Self> {
        let mut queues = Vec::new();
        queues.try_reserve_exact(usize::from(SLOT_COUNT))?;
        let none = || Queue { messages: VecDeque::new(), bytes: 0 };
        queues.resize_with(usize::from(SLOT_COUNT), none);
        Ok(Self(Mutex::new(lock_class!(c"holon-outbox"), queues)?))
    }

    /// Sends a message, or queues it until there is room. It is lost only if the session ends.
    pub(crate) fn send(&self, to: Slot, kind: Kind, payload: &[u8]) {
        let class = kind.class();
        let mut queues = self.0.lock();
        let Some(queue) = queues.get_mut(to.index()) else { return };
        queue.drain(to);
        if queue.messages.is_empty() {
            crate::fs::send_recalls();
            match net::send(to, class, kind, &[payload]) {
                Err(SendError::Busy | SendError::NoMemory) => {}
                Ok(()) => return,
                Err(error) => {
                    log::debug!("cannot send message {:#06x} to node {to}: {error:?}", kind.0);
                    return;
                }
            }
        }
        if queue.enqueue(class, kind, payload).is_err() {
            log::error!("closing the session with node {to}: it does not accept messages");
            queue.clear();
            net::end_session(to);
        }
    }

    /// Sends queued messages when the link has room again.
    pub(crate) fn writable(&self, to: Slot) {
        if let Some(queue) = self.0.lock().get_mut(to.index()) {
            queue.drain(to);
        }
    }

    /// Retries the messages that failed for lack of memory. Returns whether any are still queued.
    pub(crate) fn retry(&self) -> bool {
        let mut queues = self.0.lock();
        for (to, queue) in Slot::all().zip(queues.iter_mut()) {
            queue.drain(to);
        }
        queues.iter().any(|queue| !queue.messages.is_empty())
    }

    /// Drops the queued messages of a session that has ended.
    pub(crate) fn forget(&self, to: Slot) {
        if let Some(queue) = self.0.lock().get_mut(to.index()) {
            queue.clear();
        }
    }
}

impl Queue {
    /// Queues a message, or fails with `ENOMEM` and leaves the queue unchanged.
    fn enqueue(&mut self, class: Class, kind: Kind, payload: &[u8]) -> Result {
        let bytes = self.bytes.saturating_add(payload.len());
        if self.messages.len() >= MESSAGES_MAX || bytes > BYTES_MAX {
            return Err(Errno::ENOMEM);
        }
        let mut copy = Vec::new();
        copy.try_reserve_exact(payload.len())?;
        self.messages.try_reserve(1)?;
        copy.extend_from_slice(payload);
        self.messages.push_back(QueuedMessage { class, kind, payload: copy });
        self.bytes = bytes;
        Ok(())
    }

    /// Sends queued messages until the link is full.
    fn drain(&mut self, to: Slot) {
        while let Some(first) = self.messages.front() {
            match net::send(to, first.class, first.kind, &[&first.payload]) {
                Err(SendError::Busy | SendError::NoMemory) => return,
                Ok(()) | Err(_) => self.bytes = self.bytes.saturating_sub(first.payload.len()),
            }
            self.messages.pop_front();
        }
    }

    fn clear(&mut self) {
        self.messages.clear();
        self.bytes = 0;
    }
}
