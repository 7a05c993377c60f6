//! Builds and sends the source's replies.
//!
//! The reply to a fault is sent at once, in datagrams that bypass the reliable link. Replies to the
//! stream, and references to the target's own copies, are batched into PAGE_DATA messages. Send
//! errors are ignored, because the target retransmits its request.

use alloc::vec::Vec;

use kapi::{
    alloc::zeroed_vec,
    mm::{
        page::{PeekedPage, PAGE_LEN},
        stable_page::StablePage,
    },
    net::udp::Scratch,
    Result,
};
use netproto::{
    limits::REPLY_PAGES_MAX,
    msg::page::{GetFlags, HeldPage, PageData, PageStatus},
    Class, RequestId, SpaceId,
};
use vm_remote::shared::Answer;

use super::{serve::Request, stats, wire};
use crate::net::{page_checksum, PayloadPart};

/// The reply buffer of one server thread. It must be flushed before it is used for another request.
pub(super) struct ReplyBuffer {
    headers: [PageData; REPLY_PAGES_MAX],
    count: usize,
    /// For each header, the page itself if it is sent without copying.
    in_place: [Option<StablePage>; REPLY_PAGES_MAX],
    /// For each header, a page-sized buffer for copied data.
    contents: Vec<u8>,
    scratch: Scratch,
    /// Whether the batch must not overtake earlier replies to the stream.
    follows_stream: bool,
}

const EMPTY_HEADER: PageData = PageData {
    request: RequestId(0),
    space: SpaceId(0),
    index: 0,
    status: PageStatus::Gone,
    page_sum: 0,
};

impl ReplyBuffer {
    /// Allocates all buffers in advance.
    pub(super) fn new() -> Result<Self> {
        let contents = zeroed_vec(REPLY_PAGES_MAX * PAGE_LEN)?;
        let headers = [EMPTY_HEADER; REPLY_PAGES_MAX];
        let in_place = [const { None }; REPLY_PAGES_MAX];
        let scratch = Scratch::new()?;
        Ok(Self { headers, count: 0, in_place, contents, scratch, follows_stream: false })
    }

    /// Adds a page with data. A stable page (`Ok`) is sent in place, and any other is copied.
    pub(super) fn add_data(
        &mut self,
        request: &Request,
        offset: u64,
        page: core::result::Result<StablePage, PeekedPage>,
    ) {
        let mut page_sum = 0;
        match page {
            Ok(stable) => {
                stats::SERVED_IN_PLACE.add(1);
                page_sum = page_checksum(stable.bytes());
                if let Some(dest) = self.in_place.get_mut(self.count) {
                    *dest = Some(stable);
                }
            }
            Err(page) => {
                if let Some(dest) = self.next_buffer().and_then(|dest| dest.first_chunk_mut()) {
                    page.copy_to(dest);
                    page_sum = page_checksum(dest);
                }
            }
        }
        self.add(request, offset, PageStatus::Data, page_sum);
    }

    /// Adds a page that the requester may have already, and returns whether its data is sent.
    /// `decide` sees the copy that would be sent, which cannot change meanwhile.
    pub(super) fn add_shared(
        &mut self,
        request: &Request,
        offset: u64,
        page: &PeekedPage,
        decide: impl FnOnce(&[u8; PAGE_LEN]) -> Answer,
    ) -> bool {
        let Some(dest) = self.next_buffer().and_then(|dest| dest.first_chunk_mut()) else {
            return false;
        };
        page.copy_to(dest);
        let page_sum = page_checksum(dest);
        let status = match decide(dest) {
            Answer::Data => PageStatus::Data,
            Answer::Shared => PageStatus::Shared,
            Answer::Cached { name, follows_stream } => {
                if let Some(dest) = dest.first_chunk_mut() {
                    *dest = name.encode();
                }
                self.follows_stream |= follows_stream;
                stats::SERVED_CACHED.add(1);
                PageStatus::Cached
            }
        };
        self.add(request, offset, status, page_sum);
        status.has_data()
    }

    /// Adds a reference to a page that is swapped out to the requester.
    pub(super) fn add_held(
        &mut self,
        request: &Request,
        offset: u64,
        page_sum: u32,
        page: &HeldPage,
    ) {
        if let Some(dest) = self.next_buffer().and_then(|dest| dest.first_chunk_mut()) {
            *dest = page.encode();
        }
        self.add(request, offset, PageStatus::Held, page_sum);
    }

    /// Adds a status without data.
    pub(super) fn add_status(&mut self, request: &Request, offset: u64, status: PageStatus) {
        self.add(request, offset, status, 0);
    }

    /// Adds the same status for every requested page.
    pub(super) fn add_status_for_all(&mut self, request: &Request, status: PageStatus) {
        let skipped = u64::from(request.get.skipped);
        for offset in (0..u64::from(request.get.count)).filter(|at| skipped >> at & 1 == 0) {
            self.add_status(request, offset, status);
        }
    }

    fn next_buffer(&mut self) -> Option<&mut [u8]> {
        self.contents.chunks_exact_mut(PAGE_LEN).nth(self.count)
    }

    fn add(&mut self, request: &Request, offset: u64, status: PageStatus, page_sum: u32) {
        let get = &request.get;
        let index = get.index + offset;
        let header = PageData { request: get.request, space: get.space, index, status, page_sum };
        if let Some(dest) = self.headers.get_mut(self.count) {
            *dest = header;
            self.count += 1;
        }
        let is_urgent = get.flags.contains(GetFlags::FAULT) && !status.is_reference();
        if is_urgent {
            self.send_fault_reply(request);
        } else if self.count == REPLY_PAGES_MAX {
            self.flush(request);
        }
    }

    /// Removes the last page from the batch, and sends it as the reply to a fault.
    fn send_fault_reply(&mut self, request: &Request) {
        let Some(last) = self.count.checked_sub(1) else { return };
        self.count = last;
        let stable = self.in_place.get_mut(last).and_then(Option::take);
        let (Some(header), Some(copied)) =
            (self.headers.get(last), self.contents.chunks_exact(PAGE_LEN).nth(last))
        else {
            return;
        };
        let content = stable.as_ref().map_or(copied, |stable| stable.bytes().as_slice());
        let content = content.get(..header.status.content_len()).unwrap_or_default();
        let again = request.get.flags.contains(GetFlags::RETRY);
        let _ = wire::send_fault_reply(request.from, again, header, content, &mut self.scratch);
    }

    /// Sends the batched pages, which must all belong to `request`.
    pub(super) fn flush(&mut self, request: &Request) {
        let mut pages = [(EMPTY_HEADER, PayloadPart::Bytes(&[])); REPLY_PAGES_MAX];
        let count = core::mem::take(&mut self.count);
        let contents = self.in_place.iter().zip(self.contents.chunks_exact(PAGE_LEN));
        for ((page, header), content) in pages.iter_mut().zip(&self.headers[..count]).zip(contents)
        {
            let payload = match content {
                (Some(stable), _) => PayloadPart::Held(stable),
                (None, copied) => PayloadPart::Bytes(
                    copied.get(..header.status.content_len()).unwrap_or_default(),
                ),
            };
            *page = (*header, payload);
        }
        let is_fault = request.get.flags.contains(GetFlags::FAULT);
        let follows_stream = core::mem::take(&mut self.follows_stream);
        let class = if is_fault && !follows_stream { Class::Fault } else { Class::Bulk };
        if count > 0 {
            let _ = wire::send_data(request.from, class, &pages[..count]);
        }
        // The transport has taken its own references to the pages.
        self.in_place.fill_with(|| None);
    }
}
