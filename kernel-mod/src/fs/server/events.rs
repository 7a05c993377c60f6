//! Queues inotify events until the watching client fetches them. Writers wait for that, so the
//! queue grows only if the node is slow or the writer is a kernel thread.

use alloc::{collections::VecDeque, vec::Vec};

use kapi::{fs::client, lock_class, Mutex, Result};
use netproto::{msg::fs::Event, Slot};
use zerocopy::IntoBytes;

use super::server;
use crate::fs::counters;

/// The same as inotify's default limit.
const EVENTS_MAX: usize = 16384;

/// An export's queue of encoded events.
pub(super) struct Events(Mutex<VecDeque<Vec<u8>>>);

impl Events {
    pub(super) fn new() -> Result<Self> {
        Ok(Self(Mutex::new(lock_class!(c"holon-tree-events"), VecDeque::new())?))
    }

    fn push(&self, event: &client::Event<'_>) -> Option<()> {
        let head = Event {
            handle: event.handle.into(),
            mask: event.mask.into(),
            cookie: event.cookie.into(),
            name_len: u8::try_from(event.name.len()).ok()?,
        };
        let mut bytes = Vec::new();
        bytes.try_reserve_exact(size_of::<Event>() + event.name.len()).ok()?;
        bytes.extend_from_slice(head.as_bytes());
        bytes.extend_from_slice(event.name);
        let mut all = self.0.lock();
        (all.len() < EVENTS_MAX && all.try_reserve(1).is_ok()).then(|| all.push_back(bytes))
    }

    /// Moves as many events as fit into `out`. Returns their length, and whether more are queued.
    pub(super) fn take(&self, out: &mut [u8]) -> (usize, bool) {
        let (mut all, mut len) = (self.0.lock(), 0);
        while let Some(first) = all.front() {
            let Some(room) = out.get_mut(len..len + first.len()) else { break };
            room.copy_from_slice(first);
            len += first.len();
            all.pop_front();
        }
        (len, !all.is_empty())
    }
}

/// Queues an event. Runs in the task that has changed the file.
pub(super) fn enqueue(slot: u32, export: u64, event: client::Event<'_>) {
    let (Ok(server), Some(slot)) = (server(), Slot::new(slot as u8)) else { return };
    let export = server.exports.lock().get((slot, export)).cloned();
    if export.is_some_and(|export| export.events.push(&event).is_none()) {
        counters::EVENTS_LOST.add(1);
    }
}
