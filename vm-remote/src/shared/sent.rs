//! The source's record of the shared pages that it has sent.

use netproto::{
    msg::page::{GetFlags, PageName},
    Duration, Instant, Slot,
};

use super::{
    named::NamedPages,
    recent::{Key, Recent},
};

/// For this long, a reply to the stream is assumed to be still on its way.
const IN_FLIGHT_TIME: Duration = Duration::from_ms(1_000);

/// A page that a target has requested.
#[derive(Debug, Clone, Copy)]
pub struct SourcePage {
    /// The requester.
    pub target: Slot,
    /// The address space and page number in the request.
    pub name: PageName,
    /// The number of the physical frame.
    pub frame: u64,
    /// Whether another address space maps the frame. The last of several no longer sees that.
    pub is_shared: bool,
}

impl SourcePage {
    const fn key(&self) -> Key {
        (self.target, self.name.index, self.frame)
    }
}

/// How to reply for a page.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Answer {
    /// With its data.
    Data,
    /// With its data, which the target should keep.
    Shared,
    /// With the name under which the target has it.
    Cached {
        /// The name.
        name: PageName,
        /// Whether the reply must queue behind those to the stream, or it might overtake the data.
        follows_stream: bool,
    },
}

#[derive(Debug)]
struct Sent {
    name: PageName,
    digest: u64,
    /// When the data was sent to the stream, or `None` if it was sent to a fault.
    streamed: Option<Instant>,
}

/// The pages that targets probably have in their caches.
#[derive(Debug)]
pub struct SentPages(Recent<Sent>);

impl SentPages {
    /// An empty record for up to `capacity` pages.
    #[must_use]
    pub fn new(capacity: usize) -> Self {
        Self(Recent::new(capacity))
    }

    /// The number of pages.
    #[must_use]
    pub const fn pages(&self) -> usize {
        self.0.len()
    }

    /// Whether [`Self::answer`] may return anything but `Data`. Other pages need no digest.
    pub fn is_candidate(&mut self, page: &SourcePage, now: Instant) -> bool {
        page.is_shared && !self.0.is_full() || self.0.touch(page.key(), now).is_some()
    }

    /// Decides how to reply to a request with `flags`.
    ///
    /// `digest` must be a hash, under a secret key, of exactly the bytes that would be sent.
    /// `named` belongs to the page's address space, and collects the pages that have become names.
    pub fn answer(
        &mut self,
        page: &SourcePage,
        digest: u64,
        flags: GetFlags,
        named: &mut NamedPages,
        now: Instant,
    ) -> Answer {
        let is_fault = flags.contains(GetFlags::FAULT);
        let streamed = (!is_fault).then_some(now);
        if let Some(sent) = self.0.touch(page.key(), now).filter(|sent| sent.digest == digest) {
            let is_own = sent.name == page.name;
            // Replies to faults are not retransmitted, so a repeated fault means that one was lost.
            let is_lost = is_own && is_fault && sent.streamed.is_none();
            if !is_lost && !flags.contains(GetFlags::DATA_REQUIRED) {
                // A fault waits behind the stream only until its first timeout.
                let follows_stream = !flags.contains(GetFlags::RETRY)
                    && sent.streamed.is_some_and(|at| now.since(at) < IN_FLIGHT_TIME);
                return Answer::Cached { name: sent.name, follows_stream };
            }
            if is_own {
                sent.streamed = streamed;
                return Answer::Shared;
            }
        }
        let is_new_name = page.is_shared && named.insert(page.name.index).is_some();
        let sent = Sent { name: page.name, digest, streamed };
        if is_new_name && self.0.insert(page.key(), sent, now).is_some() {
            Answer::Shared
        } else {
            Answer::Data
        }
    }

    /// Performs a step of the sweep for pages that have not been requested for `lifetime`.
    pub fn expire(&mut self, step: usize, now: Instant, lifetime: Duration) {
        self.0.expire(step, now, lifetime);
    }

    /// Forgets the pages of a target whose session has ended.
    pub fn forget(&mut self, target: Slot) {
        self.0.forget(target);
    }
}
