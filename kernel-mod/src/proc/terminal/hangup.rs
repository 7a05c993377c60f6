//! Closing the master side of the caller's own controlling terminal.
//!
//! At home, the session leader has got `SIGHUP` and `SIGCONT` when that `close` returns. Programs
//! rely on it when they ignore `SIGHUP` only for the duration of the call. Away from home the
//! signals come through the surrogate, so the call has to wait for them.

use alloc::sync::Arc;
use core::time::Duration;

use kapi::{task::Task, wait::Mode, Errno};
use netproto::msg::file::{Op, Terminal};

use super::{Link, Proxy};
use crate::{
    job, net,
    proc::surrogate::record::{Record, RECORDS},
};

/// The device number of `/dev/ptmx`, which every master has.
const MASTER: u32 = 0x502;
/// The longest wait for the signals, times the time scale. A traced surrogate may never send them.
const SIGNAL_TIME: Duration = Duration::from_secs(2);

impl Proxy {
    /// Handles the last close of the proxy. If that may hang up the caller's terminal, this calls
    /// `close`, which must return only when the holder has dropped this node's reference.
    pub(crate) fn release(self, close: impl FnOnce()) {
        let Some(caller) = Task::current().ok().filter(|_| self.device == MASTER) else { return };
        let Some((link, leader)) = moved_leader(&caller) else { return };
        let hangups = || leader.state.lock().hangups;
        let before = hangups();
        let terminal = link.call(Op::TERMINAL, 0).ok().flatten();
        if terminal.is_none_or(|it| it.session != caller.session()) {
            return;
        }
        close();
        // The terminal remains if this was another one's master, or if that is open elsewhere too.
        if matches!(link.call(Op::TERMINAL, Terminal::AFTER_CLOSES), Err(Errno::ENOTTY)) {
            let limit = SIGNAL_TIME * net::timescale();
            let _ = leader.wake.wait(Mode::Killable, Some(limit), || hangups() != before);
        }
    }
}

/// The leader of the caller's session, if that is the root of a moved tree.
fn moved_leader(caller: &Task) -> Option<(Link<'_>, Arc<Record>)> {
    if caller.dead() || caller.session() <= 1 {
        return None;
    }
    let link = Link::of(caller).ok()?;
    let leader = job::lock().ok()?[&RECORDS].get(link.root).cloned()?;
    Some((link, leader))
}
