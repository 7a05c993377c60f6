//! Wakes the monitor, and the callers that wait for a leader or an entry.

use parking_lot::{Condvar, Mutex};
use std::time::Instant;

#[derive(Clone, Copy, Default)]
pub(crate) struct Flags {
    /// The monitor is to check the leader.
    pub(crate) check: bool,
    /// A peer has come or gone.
    pub(crate) peers: bool,
    pub(crate) stop: bool,
}

#[derive(Default)]
pub(crate) struct Signals {
    flags: Mutex<Flags>,
    raised: Condvar,
    changes: Mutex<u64>,
    changed: Condvar,
}

impl Signals {
    pub(crate) fn raise(&self, set: impl FnOnce(&mut Flags)) {
        set(&mut self.flags.lock());
        self.raised.notify_all();
        self.notify();
    }

    pub(crate) fn is_stopped(&self) -> bool {
        self.flags.lock().stop
    }

    /// Waits for a flag or the deadline, and clears all flags but `stop`.
    pub(crate) fn take(&self, deadline: Instant) -> Flags {
        let mut flags = self.flags.lock();
        self.raised.wait_while_until(&mut flags, |it| !(it.check || it.peers || it.stop), deadline);
        let cleared = Flags { stop: flags.stop, ..Flags::default() };
        std::mem::replace(&mut flags, cleared)
    }

    pub(crate) fn notify(&self) {
        *self.changes.lock() += 1;
        self.changed.notify_all();
    }

    /// Calls `attempt` at once and after each notification, until it has a result.
    pub(crate) fn until<T>(
        &self,
        deadline: Instant,
        mut attempt: impl FnMut() -> Option<T>,
    ) -> Option<T> {
        loop {
            let seen = *self.changes.lock();
            if let Some(result) = attempt() {
                return Some(result);
            }
            self.changed.wait_while_until(&mut self.changes.lock(), |now| *now == seen, deadline);
            if Instant::now() >= deadline {
                return None;
            }
        }
    }
}
