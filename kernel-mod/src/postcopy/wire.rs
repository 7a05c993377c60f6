//! Passes post-copy messages to the transport, or to the loopback peer of the self-test.

use kapi::{net::udp::Scratch, Result};
use netproto::{
    msg::{
        page::{PageData, PageGet},
        rswap::Seal,
        space::Done,
    },
    page::Get,
    piece::Subject,
    Class, Kind, SendError, Slot,
};

use super::target::TargetSpace;
use crate::net::{self, Answer, Piece};

/// The slot of the self-test's loopback peer.
#[cfg(feature = "selftest")]
pub(super) fn loop_slot() -> Option<Slot> {
    Slot::new(netproto::limits::SLOT_COUNT - 1)
}

/// Sends a PAGE_GET.
pub(super) fn send_get(to: Slot, get: &PageGet) -> Result {
    #[cfg(feature = "selftest")]
    if Some(to) == loop_slot() {
        super::selftest::looped_get(get);
        return Ok(());
    }
    net::send_get(to, &Get::Page(*get))
}

/// Sends a PAGE_DATA message over the reliable link.
pub(super) fn send_data(to: Slot, class: Class, pages: &[(PageData, Piece<'_>)]) -> Result {
    #[cfg(feature = "selftest")]
    if Some(to) == loop_slot() {
        pages
            .iter()
            .for_each(|(data, content)| super::selftest::looped_data(data, content.bytes()));
        return Ok(());
    }
    net::send_page_data(to, class, pages)
}

/// Sends the reply to a fault, bypassing the link. `again` is set if the request was retransmitted.
pub(super) fn send_now(
    to: Slot,
    again: bool,
    data: &PageData,
    content: &[u8],
    scratch: &mut Scratch,
) -> Result {
    #[cfg(feature = "selftest")]
    if Some(to) == loop_slot() {
        super::selftest::looped_data(data, content);
        return Ok(());
    }
    let &PageData { request, space, index, status, page_sum } = data;
    let subject = Subject::Space { space, index, status };
    let check = match u16::try_from(content.len()) {
        Ok(len) if len != 0 => Seal { sum: page_sum, len },
        _ => Seal::NONE,
    };
    net::send_answer(to, &Answer { request, subject, seal: check, again, content }, scratch)
}

/// Tells the source that it can release the address space.
pub(super) fn send_done(space: &TargetSpace) -> core::result::Result<(), SendError> {
    #[cfg(feature = "selftest")]
    if Some(space.source) == loop_slot() {
        super::selftest::looped_done(space.id);
        return Ok(());
    }
    let done = Done { space: space.id }.encode();
    net::send(space.source, Class::Control, Kind::SPACE_DONE, &[&done])
}

/// Whether a peer is up. The loopback peer always is.
pub(super) fn is_up(slot: Slot) -> bool {
    #[cfg(feature = "selftest")]
    if Some(slot) == loop_slot() {
        return true;
    }
    net::is_up(slot)
}
