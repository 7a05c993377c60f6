//! The global state of post-copy, its loading and unloading, and its message handlers.

use alloc::vec::Vec;

use kapi::{
    lock_class, mm::page::PAGE_LEN, module::Unloading, sysctl::Table, thread::KThread, Global,
    Mutex, Result,
};
use netproto::{
    fault_reply::FaultReply,
    msg::{
        page::{HeldPage, PageData, PageGet, PageName, PageStatus},
        space::Done,
    },
    Kind, Message, Slot,
};
use vm_remote::target::Loss;

#[cfg(feature = "selftest")]
use super::selftest;
use super::{fetch, serve, shared, source, stats, stream, sysctls, target};
use crate::{
    base::{stats::Counter, subsystem::Subsystem},
    net::{self, Down, FragmentData},
    pager,
};

pub(super) struct Postcopy {
    pub(super) fetches: fetch::Fetches,
    pub(super) targets: target::Targets,
    pub(super) sources: source::Sources,
    pub(super) server: serve::Server,
    pub(super) shared: shared::SharedPages,
    pub(super) threads: Mutex<Vec<KThread>>,
    pub(super) table: Mutex<Option<Table>>,
}

static POSTCOPY: Global<Postcopy> = Global::new();

pub(super) fn get() -> Result<&'static Postcopy> {
    POSTCOPY.get().ok_or(kapi::Errno::ENODEV)
}

pub(crate) static SUBSYSTEM: Subsystem = Subsystem {
    name: "spaces",
    load,
    unload,
    held,
    // The SPACE_* and PAGE_* messages.
    kind_classes: &[0x04, 0x07],
    message,
    peer_down,
    #[cfg(feature = "selftest")]
    ioctls: selftest::IOCTLS,
    ..Subsystem::NONE
};

fn load() -> Result {
    let postcopy = POSTCOPY.set(Postcopy {
        fetches: fetch::Fetches::new()?,
        targets: target::Targets::new()?,
        sources: source::Sources::new()?,
        server: serve::Server::new()?,
        shared: shared::SharedPages::new()?,
        threads: Mutex::new(lock_class!(c"holon-postcopy-threads"), Vec::new())?,
        table: Mutex::new(lock_class!(c"holon-postcopy-table"), None)?,
    })?;
    *postcopy.table.lock() = Some(sysctls::table()?);
    #[cfg(feature = "selftest")]
    selftest::load()?;
    let mut threads = postcopy.threads.lock();
    threads.try_reserve(serve::THREADS + stream::THREADS + shared::THREADS)?;
    shared::start(postcopy, &mut threads)?;
    serve::start(postcopy, &mut threads)?;
    stream::start(postcopy, &mut threads)
}

fn unload(token: &Unloading) {
    if let Some(postcopy) = POSTCOPY.get() {
        drop(postcopy.table.lock().take());
        let threads = core::mem::take(&mut *postcopy.threads.lock());
        drop(threads);
        postcopy.sources.flush();
    }
    #[cfg(feature = "selftest")]
    selftest::unload(token);
    pager::pool::release(token);
    POSTCOPY.clear(token);
}

/// Counts the source and target address spaces, which keep the module in use.
fn held() -> u64 {
    let Some(postcopy) = POSTCOPY.get() else { return 0 };
    let spaces = postcopy.targets.count() + postcopy.sources.count();
    if spaces == 0 {
        // No frame should outlive its address space, but one that did would still call the module.
        return pager::postcopy_frames();
    }
    spaces
}

/// Handles one page of a PAGE_DATA message. A reference has no data: the page is read from this
/// node's copy, which the source had swapped out here or sent for another process.
fn handle_page_data(postcopy: &Postcopy, from: Slot, data: &PageData, content: &[u8]) {
    let Postcopy { fetches, shared, .. } = postcopy;
    // The checksum of a local copy has been verified before this is called.
    let take = |page: &[u8; PAGE_LEN], counter: &Counter| {
        let data = PageData { status: PageStatus::Data, ..*data };
        counter.add(u64::from(fetches.handle_reply(from, &data, page)));
    };
    let is_usable = match data.status {
        PageStatus::Held => {
            let Ok(held) = HeldPage::decode(content) else { return stats::ANSWERS_STRAY.add(1) };
            let mut take = |page: &[u8; PAGE_LEN]| take(page, &stats::PAGES_HELD);
            pager::with_held(from, (&held, data.page_sum), &mut take)
        }
        PageStatus::Cached => {
            let Ok(name) = PageName::decode(content) else { return stats::ANSWERS_STRAY.add(1) };
            let take = |page: &[u8; PAGE_LEN]| take(page, &stats::PAGES_CACHED);
            let is_cached = shared.with_cached(from, (name, data.page_sum), take);
            stats::PAGES_MISSED.add(u64::from(!is_cached));
            is_cached
        }
        PageStatus::Shared => {
            if fetches.handle_reply(from, data, content) {
                shared.keep(from, data, content);
            }
            true
        }
        PageStatus::Data | PageStatus::Zero | PageStatus::Gone | PageStatus::Busy => {
            fetches.handle_reply(from, data, content);
            true
        }
    };
    if !is_usable {
        fetches.require_data(from, data);
    }
}

/// Queues a PAGE_GET for the server threads. Runs in softirq context.
pub(crate) fn handle_request(from: Slot, get: PageGet) {
    if let Some(postcopy) = POSTCOPY.get() {
        postcopy.server.push(from, get);
    }
}

/// Handles one datagram of the reply to a fault. Runs in softirq context.
pub(crate) fn handle_fault_reply(from: Slot, piece: &FaultReply, content: &FragmentData<'_>) {
    if let Some(postcopy) = POSTCOPY.get() {
        postcopy.fetches.handle_fragment(from, piece, content, &postcopy.shared);
    }
}

fn message(message: Message) {
    let Some(postcopy) = POSTCOPY.get() else { return };
    match message.kind {
        Kind::PAGE_DATA => {
            let (from, mut request) = (message.from, None);
            net::for_each_page(&message, |data, content| {
                handle_page_data(postcopy, from, data, content);
                request = Some(data.request);
            });
            if let Some(request) = request {
                postcopy.fetches.repeat_missed(from, request);
            }
            net::recycle(message.payload);
        }
        Kind::SPACE_DONE => match Done::decode(&message.payload) {
            Ok(done) => postcopy.sources.done(message.from, done.space),
            Err(error) => {
                log::warn!("invalid SPACE_DONE message from node {}: {error}", message.from)
            }
        },
        other => log::warn!("unknown post-copy message {other:?} from node {}", message.from),
    }
}

fn peer_down(slot: Slot, _down: Down) {
    let Some(postcopy) = POSTCOPY.get() else { return };
    postcopy.targets.lose_all(slot, Loss::PeerDown, &postcopy.fetches);
    postcopy.sources.peer_down(slot);
    postcopy.shared.peer_down(slot);
}
