//! Encodes and sends the owner's requests.
//!
//! A request is built under the spinlock and sent without it, so its batch may have ended in
//! between. That matters only for a STORE, whose data is read from the batch's buffer. A failed
//! send is treated as packet loss.

use core::time::Duration;

use kapi::{
    mm::{evict::EVICT_BATCH_MAX, page::PAGE_LEN},
    wait::Mode,
};
use netproto::{
    msg::rswap::{Batch as Header, ITEM_LEN},
    Kind, SendError,
};
use vm_remote::rswap::{
    owner::{OpId, OpKind},
    Body, Items, Peer, Transmit,
};

use super::{
    state::{OwnerDriver, BATCH_PAGES},
    stats, urgent,
};
use crate::{net, rswap::wire};

/// The parts of a STORE: the header, the items, and the data of each page.
const PARTS_MAX: usize = 2 + BATCH_PAGES;

const _: () = assert!(BATCH_PAGES == EVICT_BATCH_MAX, "an eviction buffer must hold a full batch");

/// What to do when the link's queue is full.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum WhenFull {
    /// Drop the message. The batch's timer retransmits it.
    Drop,
    /// Wait for room, and drop the message if the queue makes no progress.
    Wait,
}

/// How long to wait for room in a link's queue, before `timescale` is applied.
const ROOM_WAIT: Duration = Duration::from_millis(500);

impl OwnerDriver {
    /// Sends the messages that are due for one batch.
    #[inline(never)]
    pub(super) fn send_batch(&self, op: OpId, full: WhenFull) {
        loop {
            let transmit = self.state.lock().owner.poll_transmit_of(net::now(), op);
            // Borrow it: a move would put a second large copy on the stack of a fault.
            let Some(transmit) = &transmit else { return };
            self.send(transmit, full);
        }
    }

    /// Sends one message.
    #[inline(never)]
    pub(super) fn send(&self, transmit: &Transmit, full: WhenFull) {
        loop {
            let sequence = self.writable_seq.load(core::sync::atomic::Ordering::Acquire);
            match (self.try_send(transmit), full) {
                (Err(SendError::Busy), WhenFull::Wait) if self.wait_for_room(sequence) => (),
                _ => return,
            }
        }
    }

    fn wait_for_room(&self, sequence: u64) -> bool {
        let moved = || self.writable_seq.load(core::sync::atomic::Ordering::Acquire) != sequence;
        let time = ROOM_WAIT * net::timescale();
        let waited = self.sending.wait(Mode::Idle, Some(time), moved);
        waited == Ok(kapi::wait::Waited::Ready) && !kapi::thread::should_stop()
    }

    #[inline(never)]
    fn try_send(&self, transmit: &Transmit) -> Result<(), SendError> {
        let to = transmit.to;
        match &transmit.body {
            Body::Reserve(limit) => {
                let kind = Kind::SWAP_RESERVE;
                wire::send(to, kind.class(), kind, &[&limit.encode()])
            }
            Body::Get(get) => {
                urgent::send_get(to, get);
                Ok(())
            }
            Body::Batch { kind, op, header, items } if *kind == Kind::SWAP_STORE => self
                .with_store_parts(*op, header, items, |parts| {
                    wire::send(to, kind.class(), *kind, parts)
                }),
            Body::Batch { kind, header, items, .. } => send_list((to, *kind), header, items),
        }
    }

    /// Passes the parts of a STORE to `send`, unless its batch has ended.
    #[inline(never)]
    fn with_store_parts(
        &self,
        op: OpId,
        header: &Header,
        items: &Items,
        send: impl FnOnce(&[&[u8]]) -> Result<(), SendError>,
    ) -> Result<(), SendError> {
        let kind = self.state.lock().owner.kind(op);
        let (head_bytes, mut bytes) = (header.encode(), [0; BATCH_PAGES * ITEM_LEN]);
        let list = encode(items, &mut bytes);
        let mut parts: [&[u8]; PARTS_MAX] = [&[]; PARTS_MAX];
        (parts[0], parts[1]) = (&head_bytes, list);
        let mut count = 2;
        // A buffer cannot be refilled while it is locked. If the request is still current after the
        // lock has been taken, the buffer therefore contains its data.
        if kind == Some(OpKind::Evict) {
            let Some(buffer) = self.evict_buffer_of(op) else { return Ok(()) };
            let buffer = self.evict_buffers[buffer].lock();
            if buffer.op != Some(op) || !self.state.lock().is_current(op, header.request) {
                return Ok(());
            }
            for (item, part) in items.iter().zip(&mut parts[2..]) {
                *part = buffer.content(usize::from(item.position));
                count += 1;
            }
            return send(&parts[..count]);
        }
        let Some(repair) = self.repair_buffer_of(op) else { return Ok(()) };
        let repair = self.repair_buffers[repair].lock();
        if !self.state.lock().is_current(op, header.request) {
            return Ok(());
        }
        for (item, part) in items.iter().zip(&mut parts[2..]) {
            let at = usize::from(item.position) * PAGE_LEN;
            *part = repair.contents.get(at..at + usize::from(item.check.len)).unwrap_or_default();
            count += 1;
        }
        send(&parts[..count])
    }

    /// Finds or assigns the buffer of a repair batch. There is one for each possible repair.
    #[inline(never)]
    pub(super) fn repair_buffer_of(&self, op: OpId) -> Option<usize> {
        let mut free = None;
        for (at, repair) in self.repair_buffers.iter().enumerate() {
            let repair = repair.lock();
            if repair.op == Some(op) {
                return Some(at);
            }
            let kind = repair.op.and_then(|op| self.state.lock().owner.kind(op));
            if !matches!(kind, Some(OpKind::RepairRead | OpKind::RepairStore)) {
                free = Some(at);
            }
        }
        if let Some(repair) = free.and_then(|at| self.repair_buffers.get(at)) {
            repair.lock().op = Some(op);
        } else {
            stats::REPAIRS_WITHOUT_BUFFER.add(1);
        }
        free
    }
}

/// Sends a FETCH or RELEASE. Not inlined, so that a GET does not pay for the large stack frame.
#[inline(never)]
fn send_list((to, kind): (Peer, Kind), header: &Header, items: &Items) -> Result<(), SendError> {
    let mut bytes = [0; BATCH_PAGES * ITEM_LEN];
    let list = encode(items, &mut bytes);
    wire::send(to, kind.class(), kind, &[&header.encode(), list])
}

fn encode<'a>(items: &Items, bytes: &'a mut [u8; BATCH_PAGES * ITEM_LEN]) -> &'a [u8] {
    let mut len = 0;
    for (item, chunk) in items.iter().zip(bytes.chunks_exact_mut(ITEM_LEN)) {
        chunk.copy_from_slice(&item.encode());
        len += ITEM_LEN;
    }
    &bytes[..len]
}
