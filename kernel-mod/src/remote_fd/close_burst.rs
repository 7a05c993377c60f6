//! Packs closes into few datagrams. A server that has left releases all its proxies at once, just
//! when this node has to send its memory and the holder has to serve its clients.

use core::{
    sync::atomic::{AtomicBool, Ordering::SeqCst},
    time::Duration,
};

use kapi::{wait::Mode, WaitQueue};
use netproto::{msg::file::Ref, FileId, Kind, Lane};

use super::{calls, state::FILES};
use crate::net::{self, session::Session};

/// For this long after a close, further ones are only queued. They keep their order.
const WINDOW: Duration = Duration::from_millis(2);

static IS_WINDOW_OPEN: AtomicBool = AtomicBool::new(false);

/// Like [`calls::close`].
#[inline(never)]
pub(super) fn close(session: Session, file: FileId) {
    let Some(files) = FILES.get() else { return };
    if IS_WINDOW_OPEN.swap(true, SeqCst) {
        let (kind, bytes) = (Kind::FILE_REF, Ref { file, delta: -1 }.encode());
        if net::queue_in(session, (kind.class(), Lane::of(file.0)), kind, &[&bytes]).is_err() {
            calls::close(session, file);
        } else if !IS_WINDOW_OPEN.load(SeqCst) {
            net::flush();
        }
        return;
    }
    calls::close(session, file);
    let queued = files.deferred.push(|| {
        let _ = WaitQueue::new().map(|it| it.wait(Mode::Idle, Some(WINDOW), || false));
        end_window();
    });
    queued.unwrap_or_else(|_| end_window());
}

fn end_window() {
    IS_WINDOW_OPEN.store(false, SeqCst);
    net::flush();
}
