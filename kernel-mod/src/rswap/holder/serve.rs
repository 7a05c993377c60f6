//! Replies to the requests that arrive over the reliable links.
//!
//! This runs on the transport thread with the holder's mutex held, so it copies at most one batch
//! and never waits for a send queue. If a reply cannot be sent, the owner repeats its request.

use netproto::{
    limits::SWAP_CONTENTS_LEN_MAX,
    msg::rswap::{Batch, BatchFlags, Horizon, Item, Limit, PageCheck, Parts, Status, ITEM_LEN},
    Class, Kind, Message, RequestId,
};
use vm_remote::rswap::{
    holder::{Frame, StoreAction},
    Items, Peer,
};

use super::State;
use crate::rswap::wire;

const ITEMS_MAX: usize = 32;
const ITEMS_LEN: usize = ITEMS_MAX * ITEM_LEN;

/// Replies to a request. Returns false if it is malformed.
pub(super) fn handle_request(state: &mut State, from: Peer, message: &Message) -> bool {
    if message.kind == Kind::SWAP_RESERVE {
        return Limit::decode(&message.payload)
            .map(|request| reserve(state, from, &request))
            .is_ok();
    }
    let Ok((header, parts)) = Batch::decode(message.kind, &message.payload) else {
        return false;
    };
    match message.kind {
        Kind::SWAP_STORE => store(state, from, &header, &parts),
        Kind::SWAP_FETCH => fetch(state, from, &header, &parts),
        _ => release(state, from, &header, &parts),
    }
    true
}

fn reserve(state: &mut State, from: Peer, request: &Limit) {
    if let Some(grant) = state.machine.reserve(from, request) {
        state.offered[from.slot.index()] = Some(grant.spare);
        // The owner retries if this fails.
        let _ = wire::send(from, Class::Control, Kind::SWAP_GRANT, &[&grant.encode()]);
    }
}

/// Sends a reply that has a status for each page, but no data.
fn send_reply(to: Peer, kind: Kind, request: RequestId, items: &Items) {
    let mut bytes = [0; ITEMS_LEN];
    let list =
        encode(items.iter().map(|item| Item { check: PageCheck::NONE, ..*item }), &mut bytes);
    let header = reply_header(request, items.len()).encode();
    // The owner retries if this fails.
    let _ = wire::send(to, kind.class(), kind, &[&header, list]);
}

fn reply_header(request: RequestId, count: u16) -> Batch {
    Batch { request, horizon: Horizon(0), count, flags: BatchFlags::empty() }
}

fn encode(items: impl Iterator<Item = Item>, bytes: &mut [u8; ITEMS_LEN]) -> &[u8] {
    let mut len = 0;
    for (chunk, item) in bytes.chunks_exact_mut(ITEM_LEN).zip(items) {
        chunk.copy_from_slice(&item.encode());
        len += ITEM_LEN;
    }
    &bytes[..len]
}

fn store(state: &mut State, from: Peer, header: &Batch, parts: &Parts<'_>) {
    if !state.pin_module() {
        return;
    }
    let mut items = Items::new();
    for (item, content) in parts.iter() {
        let status = match state.machine.store(from, (header.request, header.horizon), &item) {
            StoreAction::CopyInto(frame) => {
                // Checksum the frame rather than the message, so that a bad copy is detected too.
                let check = state.fill(frame, content).map_or(PageCheck::NONE, PageCheck::of);
                state.machine.finish_store(from, &item, check)
            }
            StoreAction::Reply(status) => status,
        };
        items.push(Item { status, ..item });
    }
    send_reply(from, Kind::SWAP_STORED, header.request, &items);
}

fn release(state: &mut State, from: Peer, header: &Batch, parts: &Parts<'_>) {
    let mut items = Items::new();
    for (item, _) in parts.iter() {
        let status = state.machine.release(from, (header.request, header.horizon), &item);
        items.push(Item { status, ..item });
    }
    send_reply(from, Kind::SWAP_RELEASED, header.request, &items);
}

fn fetch(state: &mut State, from: Peer, header: &Batch, parts: &Parts<'_>) {
    let mut list = PagesReply::new();
    for (item, _) in parts.iter() {
        let found = state.machine.fetch(from, &item);
        let len = found.map_or(0, |(_, check)| usize::from(check.len));
        if len > list.bytes_left {
            list.send(state, from, header.request);
        }
        list.add(&item, found);
    }
    list.send(state, from, header.request);
}

/// A PAGES reply under construction: its items, and the frames of the pages that were found.
struct PagesReply {
    items: Items,
    frames: [(Frame, PageCheck); ITEMS_MAX],
    count: usize,
    /// The number of data bytes that still fit in the message.
    bytes_left: usize,
}

impl PagesReply {
    fn new() -> Self {
        let (items, frames) = (Items::new(), [(Frame(0), PageCheck::NONE); ITEMS_MAX]);
        Self { items, frames, count: 0, bytes_left: SWAP_CONTENTS_LEN_MAX }
    }

    fn add(&mut self, item: &Item, found: Result<(Frame, PageCheck), Status>) {
        match found {
            Ok((frame, check)) => {
                self.frames[self.count] = (frame, check);
                self.count += 1;
                self.bytes_left = self.bytes_left.saturating_sub(check.len.into());
                self.items.push(Item { status: Status::Done, check, ..*item });
            }
            Err(status) => self.items.push(Item { status, check: PageCheck::NONE, ..*item }),
        }
    }

    /// Sends the reply and starts a new one. The transport copies directly from the frames.
    fn send(&mut self, state: &State, to: Peer, request: RequestId) {
        if self.items.is_empty() {
            return;
        }
        let mut bytes = [0; ITEMS_LEN];
        let list = encode(self.items.iter().copied(), &mut bytes);
        let header = reply_header(request, self.items.len()).encode();
        let mut parts: [&[u8]; ITEMS_MAX + 2] = [&[]; ITEMS_MAX + 2];
        (parts[0], parts[1]) = (&header, list);
        for (part, (frame, check)) in parts[2..].iter_mut().zip(&self.frames[..self.count]) {
            *part = state.frames.content(*frame, *check).unwrap_or_default();
        }
        // The owner retries if this fails.
        let _ = wire::send(to, Class::Bulk, Kind::SWAP_PAGES, &parts[..self.count + 2]);
        *self = Self::new();
    }
}
