//! Sends and receives pages as reliable messages.

use kapi::{Errno, Result};
use netproto::{msg::page::PageData, page, wire::checksum, Class, Message, Slot};

use super::{
    send::errno_of,
    transport::{now, PayloadPart, NET},
};
use crate::base::stats;

/// The end-to-end checksum of a page, computed by its source and verified before it is mapped.
pub(crate) fn page_checksum(content: &[u8]) -> u32 {
    checksum(&[content])
}

/// Sends a reply of up to [`netproto::limits::REPLY_PAGES_MAX`] pages. The page that a task is
/// waiting for uses [`super::send_reply`] instead.
///
/// May sleep on the transport's lock, but never waits for the peer. Fails with `EAGAIN` if the
/// queue is full, in which case the peer will retransmit its request.
pub(crate) fn send_page_data(
    slot: Slot,
    class: Class,
    pages: &[(PageData, PayloadPart<'_>)],
) -> Result {
    if pages.iter().any(|(data, content)| content.bytes().len() != data.status.content_len()) {
        return Err(Errno::EINVAL);
    }
    let net = NET.get().ok_or(Errno::ENOTCONN)?;
    let mut inner = net.inner.lock();
    inner.transport.send_pages(slot, class, pages).map_err(errno_of)?;
    stats::TX_PAGE.add(1);
    net.transmit(inner);
    Ok(())
}

fn report_damage(from: Slot) {
    let Some(net) = NET.get() else { return };
    let mut inner = net.inner.lock();
    inner.transport.report_damaged_page(now(), from);
    net.transmit(inner);
}

/// Visits the pages of a `PAGE_DATA` message, and stops at the first invalid one. The length of
/// each page's data matches its status. May sleep on the transport's lock.
pub(crate) fn for_each_page(message: &Message, mut visit: impl FnMut(&PageData, &[u8])) {
    let mut remaining = message.payload.as_slice();
    while !remaining.is_empty() {
        match page::decode_data(remaining) {
            Ok((data, content, rest)) => {
                stats::RX_PAGE.add(1);
                visit(&data, content);
                remaining = rest;
            }
            Err(error) => {
                stats::RX_PAGE_BAD.add(1);
                log::debug!("rejected a page from slot {}: {error}", message.from);
                report_damage(message.from);
                return;
            }
        }
    }
}
