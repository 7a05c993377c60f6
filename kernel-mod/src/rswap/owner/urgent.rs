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
    fault_reply::{FaultReply, Subject},
    msg::rswap::{Item, PageCheck, Status, SwapGet},
    page::Get,
};
use vm_remote::{reassembly::Reassembly, rswap::Peer};

use super::{
    driver,
    state::{Batch, State},
    stats,
};
use crate::net::{self, now, FragmentData};

/// Sends a GET.
pub(super) fn send_get(to: Peer, get: &SwapGet) {
    // A GET that cannot be sent to this incarnation is retransmitted like a lost one.
    if net::incarnation_of(to.slot) == Some(to.incarnation) {
        let _ = net::send_request(to.slot, &Get::Swap(*get));
    }
}

/// Handles a fragment of a page, or an error reply, in softirq context.
pub(crate) fn handle_fragment(from: Peer, fragment: &FaultReply, content: &FragmentData<'_>) {
    let Subject::Swapped { entry, generation, status } = fragment.subject else { return };
    let Some(driver) = driver() else { return };
    let item = Item { position: 0, status, entry, check: fragment.check, generation };
    let mut state = driver.state.lock();
    let check = match status {
        Status::Done => match state.add_fragment(from, (fragment, &item), content) {
            Some(check) if check == fragment.check => Some(check),
            Some(_) => {
                state.owner.handle_corrupt_reply(now(), from, fragment.request, &item);
                drop(state);
                return driver.wake_worker();
            }
            None => return,
        },
        _ => None,
    };
    let accepted = state.owner.handle_page(now(), from, fragment.request, &item, check);
    let op = accepted.map(|accepted| accepted.op);
    if let Some(Batch::Fetch(fetch)) = op.and_then(|op| state.batches.get_mut(usize::from(op.0))) {
        fetch.arrived |= 1;
        let len = usize::from(fragment.check.len);
        fetch.compressed_len = if len == PAGE_LEN { 0 } else { len };
    }
    let wakeups = driver.collect_finished(&mut state);
    drop(state);
    driver.wake(wakeups);
    match op.and_then(|op| driver.waits.get(usize::from(op.0))) {
        Some(wait) => wait.wake_all(),
        // The reply was not accepted. The worker retries, from another holder if possible.
        None => driver.wake_worker(),
    }
}

impl State {
    /// Copies a fragment into the first page of its batch. Once all fragments have arrived, returns
    /// the checksum and length of the reassembled data.
    fn add_fragment(
        &mut self,
        from: Peer,
        (fragment, item): (&FaultReply, &Item),
        content: &FragmentData<'_>,
    ) -> Option<PageCheck> {
        let Some(op) = self.owner.expecting_batch(from, fragment.request, item) else {
            stats::PIECES_STRAY.add(1);
            return None;
        };
        let Some(Batch::Fetch(fetch)) = self.batches.get_mut(usize::from(op.0)) else {
            return None;
        };
        let page = fetch.pages.first_mut()?.as_mut()?;
        let dest = page.bytes_mut().get_mut(fragment.range())?;
        if !content.copy(dest) || !fetch.reassembly.add(fragment.fragment) {
            return None;
        }
        fetch.reassembly = Reassembly::new();
        page.bytes().get(..fragment.check.len.into()).map(PageCheck::of)
    }
}
