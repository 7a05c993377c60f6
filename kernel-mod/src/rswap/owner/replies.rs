//! Handles the messages that holders send over the reliable links.
//!
//! This runs on the transport thread, on which eviction depends, so it neither allocates nor waits
//! for a peer. The destination pages of a fetch were allocated when its batch started.

use kapi::mm::page::PAGE_LEN;
use netproto::{
    msg::rswap::{Batch as Header, HandBack, Item, Limit, Offer, PageCheck},
    Kind, Message, RequestId,
};
use vm_remote::rswap::{
    owner::{Accepted, OpId, OpKind},
    Peer,
};

use super::{
    driver, init,
    state::{Batch, OwnerDriver},
    stats,
};
use crate::{net::now, rswap::content};

/// Handles one message. An OFFER is recorded even if the driver does not exist yet.
pub(super) fn handle_message(from: Peer, message: &Message) {
    let decoded = match message.kind {
        Kind::SWAP_OFFER => Offer::decode(&message.payload).map(|offer| {
            init::record_offer(from.slot, offer.spare);
        }),
        _ => Ok(()),
    };
    let Some(driver) = driver() else { return };
    let done = match message.kind {
        Kind::SWAP_OFFER => decoded.map(|()| {
            driver.with(|owner, _| owner.set_spare(from.slot, init::last_offer(from.slot)));
        }),
        Kind::SWAP_GRANT => Limit::decode(&message.payload)
            .map(|grant| driver.with(|owner, _| owner.handle_grant(from, &grant)))
            .inspect(|()| super::evict::wake()),
        Kind::SWAP_HAND_BACK => HandBack::decode(&message.payload)
            .map(|back| driver.with(|owner, now| owner.handle_hand_back(now, from, &back))),
        kind => Header::decode(kind, &message.payload).map(|(header, parts)| {
            let mut to_wake = None;
            for (item, content) in parts.iter() {
                to_wake =
                    handle_item(driver, from, (kind, header.request), &item, content).or(to_wake);
            }
            let (wakeups, has_work) = {
                let mut state = driver.state.lock();
                (driver.collect_finished(&mut state), state.owner.has_background_work())
            };
            driver.wake(wakeups);
            // Wake the waiters once per message, and only after the batch may have been marked as
            // finished, so that the task which maps its last page also removes it.
            if let Some(wait) = to_wake.and_then(|op| driver.waits.get(usize::from(op.0))) {
                wait.wake_all();
            }
            if has_work {
                driver.wake_worker();
            }
        }),
    };
    if let Err(error) = done {
        crate::rswap::stats::REFUSED_MESSAGES.add(1);
        log::warn!("rejected an invalid {:?} from slot {}: {error}", message.kind, from.slot);
    }
}

fn handle_item(
    driver: &OwnerDriver,
    from: Peer,
    (kind, request): (Kind, RequestId),
    item: &Item,
    content: Option<&[u8]>,
) -> Option<OpId> {
    match kind {
        Kind::SWAP_STORED => {
            driver.state.lock().owner.handle_stored(now(), from, request, item);
        }
        Kind::SWAP_RELEASED => {
            driver.state.lock().owner.handle_released(now(), from, request, item);
        }
        _ => return handle_page(driver, from, request, item, content),
    }
    None
}

/// Handles one item of a PAGES reply. Returns the batch whose waiters must be woken, if any.
#[inline(never)]
fn handle_page(
    driver: &OwnerDriver,
    from: Peer,
    request: RequestId,
    item: &Item,
    content: Option<&[u8]>,
) -> Option<OpId> {
    let check = content.map(PageCheck::of);
    let mut state = driver.state.lock();
    let accepted = state.owner.handle_page(now(), from, request, item, check);
    let (accepted, content) = (accepted?, content?);
    if accepted.kind == OpKind::RepairRead {
        drop(state);
        copy_to_repair_buffer(driver, accepted, content);
        return None;
    }
    let at = usize::from(accepted.position);
    let fetch = match state.batches.get_mut(usize::from(accepted.op.0)) {
        Some(Batch::Fetch(fetch)) => fetch,
        _ => return None,
    };
    // Take the page out, to fill it without the lock. The batch may be removed and its index reused
    // meanwhile, which the serial number detects.
    let (serial, page) = (fetch.serial, fetch.pages.get_mut(at).and_then(Option::take));
    drop(state);
    let mut page = page?;
    // The checksum matched, so this is the data that this node compressed. A failure means that
    // local memory was corrupted. The page is then never marked as arrived.
    if !content::decode(content, page.bytes_mut()) {
        stats::NOT_UNPACKED.add(1);
        return None;
    }
    let mut state = driver.state.lock();
    let mut page = Some(page);
    if let Some(fetch) = state.fetch(accepted.op, serial) {
        fetch.arrived |= 1 << accepted.position;
        if let Some(dest) = fetch.pages.get_mut(at) {
            *dest = page.take();
        }
    }
    Some(accepted.op)
}

/// Copies a page into the buffer of its repair batch. The worker may send the STORE before the last
/// copy is complete; the holder then rejects the checksum, and the page is sent again.
#[inline(never)]
fn copy_to_repair_buffer(driver: &OwnerDriver, accepted: Accepted, content: &[u8]) {
    let Some(repair) = driver.repair_buffer_of(accepted.op) else {
        stats::REPAIRS_WITHOUT_BUFFER.add(1);
        return;
    };
    let at = usize::from(accepted.position) * PAGE_LEN;
    if let Some(dest) =
        driver.repair_buffers[repair].lock().contents.get_mut(at..at + content.len())
    {
        dest.copy_from_slice(content);
    }
}
