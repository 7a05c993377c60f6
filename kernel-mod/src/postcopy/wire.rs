//! Passes post-copy messages to the transport, or to the loopback peer of the self-test.

use kapi::{net::udp::Scratch, Result};
use netproto::{
    fault_reply::Subject,
    msg::{
        page::{PageData, PageGet},
        rswap::PageCheck,
        space::Done,
    },
    page::Get,
    Class, Kind, SendError, Slot,
};

use super::target::TargetSpace;
use crate::net::{self, PageReply, PayloadPart};

/// The slot of the self-test's loopback peer.
#[cfg(feature = "selftest")]
pub(super) fn loopback_slot() -> Option<Slot> {
    Slot::new(netproto::limits::SLOT_COUNT - 1)
}

/// Sends a PAGE_GET.
pub(super) fn send_request(to: Slot, get: &PageGet) -> Result {
    #[cfg(feature = "selftest")]
    if Some(to) == loopback_slot() {
        super::selftest::loopback_request(get);
        return Ok(());
    }
    net::send_request(to, &Get::Page(*get))
}

/// Sends a PAGE_DATA message over the reliable link.
pub(super) fn send_data(to: Slot, class: Class, pages: &[(PageData, PayloadPart<'_>)]) -> Result {
    #[cfg(feature = "selftest")]
    if Some(to) == loopback_slot() {
        pages
            .iter()
            .for_each(|(data, content)| super::selftest::loopback_reply(data, content.bytes()));
        return Ok(());
    }
    net::send_page_data(to, class, pages)
}

/// Sends the reply to a fault, bypassing the link. `again` is set if the request was retransmitted.
pub(super) fn send_fault_reply(
    to: Slot,
    again: bool,
    data: &PageData,
    content: &[u8],
    scratch: &mut Scratch,
) -> Result {
    #[cfg(feature = "selftest")]
    if Some(to) == loopback_slot() {
        super::selftest::loopback_reply(data, content);
        return Ok(());
    }
    let &PageData { request, space, index, status, page_sum } = data;
    let subject = Subject::PostCopy { space, index, status };
    let check = match u16::try_from(content.len()) {
        Ok(len) if len != 0 => PageCheck { sum: page_sum, len },
        _ => PageCheck::NONE,
    };
    net::send_reply(to, &PageReply { request, subject, check, is_retry: again, content }, scratch)
}

/// Tells the source that it can release the address space.
pub(super) fn send_done(space: &TargetSpace) -> core::result::Result<(), SendError> {
    #[cfg(feature = "selftest")]
    if Some(space.source) == loopback_slot() {
        super::selftest::loopback_done(space.id);
        return Ok(());
    }
    let done = Done { space: space.id }.encode();
    net::send(space.source, Class::Control, Kind::SPACE_DONE, &[&done])
}

/// Whether a peer is up. The loopback peer always is.
pub(super) fn is_up(slot: Slot) -> bool {
    #[cfg(feature = "selftest")]
    if Some(slot) == loopback_slot() {
        return true;
    }
    net::is_up(slot)
}
