//! A process whose system call can be made only at its job's home. It waits for its move on the way
//! out of the call, where it holds no lock, and the call begins again wherever it is then.

use alloc::sync::Arc;
use core::{
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use kapi::{
    alloc::shared,
    clock,
    own::{self, Own},
    park::{self, Parked, Then},
    task::Task,
    Errno, Result,
};
use netproto::{GlobalPid, Slot};

use super::{
    events::{self, What},
    ioctl::start_if_movable,
    state,
};
use crate::{control::events::may_tell_caused, port::net};

/// How long it waits, times the time scale.
pub(super) const WAIT: Duration = Duration::from_secs(10);

pub(crate) struct Homeward {
    process: GlobalPid,
    home: Slot,
    until_ns: u64,
    has_tried: AtomicBool,
    stays: AtomicBool,
}

impl Homeward {
    /// For the calling process, whose number in that job this would be.
    pub(crate) fn new(process: GlobalPid, home: Slot) -> Result<Arc<Self>> {
        let until_ns = clock::now_ns().saturating_add(own::nanos(WAIT * net::timescale()));
        shared(Self { process, home, until_ns, has_tried: false.into(), stays: false.into() })
    }

    /// Whether the call is to end with `ERESTARTNOINTR`; else the process has to stay.
    pub(crate) fn restarts(self: Arc<Self>) -> bool {
        !self.stays.load(Ordering::Acquire)
            && clock::now_ns() < self.until_ns
            && Task::current_thread().and_then(|thread| park::request(&thread, self)).is_ok()
    }

    /// Whether its process has long had its answer, here or at home.
    pub(crate) fn is_old(&self) -> bool {
        clock::now_ns().saturating_sub(self.until_ns) > own::nanos(WAIT * net::timescale())
    }

    fn go(&self) -> Result {
        let (proc, process) = (state::get()?, self.process);
        let under_way = || proc.tables.lock().move_of(process).cloned();
        if proc.tables.lock().jobs.find(process)?.identity() != Task::current()?.identity() {
            return Err(Errno::ESRCH);
        }
        if under_way().is_none() {
            if self.has_tried.load(Ordering::Acquire) {
                return Err(Errno::EPERM);
            }
            let started = start_if_movable(proc, process, self.home, self.until_ns);
            // Not before: another thread would take the move for over.
            self.has_tried.store(true, Ordering::Release);
            let key = u64::from(process.job.0.rotate_left(16) ^ process.pid.0) << 6;
            if started.is_ok() && may_tell_caused(key) {
                events::process(process, What::MappingAtHome, self.home, 0);
            }
        }
        let left = Duration::from_nanos(self.until_ns.saturating_sub(clock::now_ns()));
        // Its stop ends the wait, as a signal does.
        let _ = under_way().map(|leaving| leaving.wait_over(left));
        Ok(())
    }
}

impl Parked for Homeward {
    fn parked(self: Arc<Self>, own: &Own) -> Then {
        if own.exiting() || self.go().is_err() {
            self.stays.store(true, Ordering::Release);
        }
        Then::GoOn
    }
}
