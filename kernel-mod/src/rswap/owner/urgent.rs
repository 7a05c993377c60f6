//! The fast path for the page that a task is waiting for.
//!
//! The GET and its reply bypass the reliable links, so they do not queue behind bulk traffic. The
//! softirq copies each fragment directly into the destination page, under the owner's spinlock, and
//! wakes the task after the last one.
//!
//! The transport does not verify the data of fragments. A page that fails the checksum sent with it
//! is therefore requested again over the link, and is not counted against the holder's copy.

use kapi::mm::page::PAGE_LEN;
use netproto::{
    msg::rswap::{Item, Seal, Status, SwapGet},
    page::Get,
    piece::{Piece, Subject},
};
use vm_remote::{gather::Gather, rswap::Peer};

use super::{
    driver,
    state::{Batch, State},
    stats,
};
use crate::net::{self, now, Content};

/// Sends a GET.
pub(super) fn ask(to: Peer, get: &SwapGet) {
    // A GET that cannot be sent to this incarnation is retransmitted like a lost one.
    if net::incarnation_of(to.slot) == Some(to.incarnation) {
        let _ = net::send_get(to.slot, &Get::Swap(*get));
    }
}

/// Handles a fragment of a page, or an error reply, in softirq context.
pub(crate) fn piece_came(from: Peer, fragment: &Piece, content: &Content<'_>) {
    let Subject::Swapped { entry, generation, status } = fragment.subject else { return };
    let Some(driver) = driver() else { return };
    let item = Item { position: 0, status, entry, seal: fragment.seal, generation };
    let mut state = driver.state.lock();
    let check = match status {
        Status::Done => match state.put(from, (fragment, &item), content) {
            Some(check) if check == fragment.seal => Some(check),
            Some(_) => {
                state.owner.came_damaged(now(), from, fragment.request, &item);
                drop(state);
                return driver.make_due();
            }
            None => return,
        },
        _ => None,
    };
    let accepted = state.owner.handle_page(now(), from, fragment.request, &item, check);
    let op = accepted.map(|accepted| accepted.op);
    if let Some(Batch::In(fetch)) = op.and_then(|op| state.batches.get_mut(usize::from(op.0))) {
        fetch.came |= 1;
        let len = usize::from(fragment.seal.len);
        fetch.packed_len = if len == PAGE_LEN { 0 } else { len };
    }
    let wakeups = driver.look(&mut state);
    drop(state);
    driver.wake(wakeups);
    match op.and_then(|op| driver.waits.get(usize::from(op.0))) {
        Some(wait) => wait.wake_all(),
        // The reply was not accepted. The worker retries, from another holder if possible.
        None => driver.make_due(),
    }
}

impl State {
    /// Copies a fragment into the first page of its batch. Once all fragments have arrived, returns
    /// the checksum and length of the reassembled data.
    fn put(
        &mut self,
        from: Peer,
        (fragment, item): (&Piece, &Item),
        content: &Content<'_>,
    ) -> Option<Seal> {
        let Some(op) = self.owner.awaits(from, fragment.request, item) else {
            stats::PIECES_STRAY.add(1);
            return None;
        };
        let Some(Batch::In(fetch)) = self.batches.get_mut(usize::from(op.0)) else { return None };
        let page = fetch.pages.first_mut()?.as_mut()?;
        let dest = page.bytes_mut().get_mut(fragment.range())?;
        if !content.copy(dest) || !fetch.gather.add(fragment.part) {
            return None;
        }
        fetch.gather = Gather::new();
        page.bytes().get(..fragment.seal.len.into()).map(Seal::of)
    }
}
