//! Pages as messages.

use kapi::{Errno, Result};
use netproto::{msg::page::PageData, page, wire::checksum, Class, Message, Slot};

use super::{
    send::errno_of,
    transport::{Piece, NET},
};
use crate::base::stats;

/// The checksum of a page's content: made where the page is read, checked where it is installed.
pub(crate) fn page_checksum(content: &[u8]) -> u32 {
    checksum(&[content])
}

/// Answers a request by a message of at most [`REPLY_PAGES_MAX`] pages; a page that a task waits
/// for has a faster way. May sleep for the transport's lock, never for the peer: `EAGAIN` if the
/// queue is full, and then the peer will ask again. Each content has the length that its status
/// says.
///
/// [`REPLY_PAGES_MAX`]: netproto::limits::REPLY_PAGES_MAX
pub(crate) fn send_page_data(slot: Slot, class: Class, pages: &[(PageData, Piece<'_>)]) -> Result {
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

/// Checks a PAGE_DATA and gives each of its pages that is right. The content has the length that
/// the status says.
pub(crate) fn each_page(message: &Message, mut take: impl FnMut(&PageData, &[u8])) {
    let mut left = message.payload.as_slice();
    while !left.is_empty() {
        match page::decode_data(left) {
            Ok((data, content, rest)) => {
                stats::RX_PAGE.add(1);
                take(&data, content);
                left = rest;
            }
            Err(error) => {
                stats::RX_PAGE_BAD.add(1);
                log::debug!("rejected a page from slot {}: {error}", message.from);
                return;
            }
        }
    }
}
