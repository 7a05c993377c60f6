//! Returns that a process on another node waits for. That process repeats its request until the
//! tree has arrived, so the tree's node keeps no state.

use core::time::Duration;

use kapi::{clock, task::current, Errno, Result};
use netproto::JobId;

use super::{
    pending,
    start::{Outcome, Start},
    wait_ns, ReturnReason, PATIENT_WAITS, PAUSE, RENEWAL_PAUSE, RENEWED_WAITS, WAIT,
};
use crate::{net, proc::runtime};

/// Starts the return of each tree of `reason`. Fails with `EREMOTE` if none can return for now.
pub(crate) fn start(job: JobId, reason: &dyn ReturnReason) -> Result {
    let (proc, now_ns) = (runtime::get()?, clock::now_ns());
    let lock_ns = now_ns.saturating_add(current::nanos(PAUSE * net::timescale()));
    let _guard = pending::get()?.lock_job(job, lock_ns)?.ok_or(Errno::EBUSY)?;
    let until_ns = now_ns.saturating_add(wait_ns() * PATIENT_WAITS);
    let start = Start { proc, job, reason, until_ns, is_reported: false };
    let mut any_goes = false;
    for root in reason.processes()? {
        any_goes |= matches!(start.all(&[root])?, Outcome::Started | Outcome::Retry);
    }
    any_goes.then_some(()).ok_or(Errno::EREMOTE)
}

/// What a caller is waiting for, which decides how long it does.
#[derive(Clone, Copy)]
pub(crate) enum Delay {
    /// A return that is under way.
    Return,
    /// A blocker, which may be waiting for the caller.
    Blocker,
    /// The end of moves that it can do without.
    Moves,
}

/// The caller has waited too long. Its next calls with the same need do not wait, for a while.
pub(crate) struct Overdue {
    /// This is not one of those.
    pub(crate) is_first: bool,
}

/// Sleeps before the caller asks again for the need with this key.
pub(crate) fn pause(key: u64, delay: Delay) -> core::result::Result<(), Overdue> {
    let returns = pending::get().map_err(|_| Overdue { is_first: false })?;
    let now_ns = clock::now_ns();
    let limit_ns = match delay {
        Delay::Return => wait_ns() * RENEWED_WAITS,
        Delay::Blocker => wait_ns(),
        Delay::Moves => wait_ns() / 4,
    };
    let waited = returns.with_current(key, |entry| {
        let waited_ns = now_ns.saturating_sub(entry.since_ns);
        if entry.is_refused {
            return Err(Overdue { is_first: false });
        }
        if waited_ns >= limit_ns {
            entry.refuse();
            return Err(Overdue { is_first: true });
        }
        // The state has to outlast a request to a silent node.
        entry.extended_ns = now_ns.saturating_add(current::nanos(2 * WAIT * net::timescale()));
        Ok(Duration::from_nanos(waited_ns))
    });
    let waited = waited.unwrap_or(Err(Overdue { is_first: false }))?;
    // Each attempt may freeze the tree, so the pauses between them grow.
    returns.pause((waited / 4).clamp(PAUSE / 10, RENEWAL_PAUSE * net::timescale()));
    Ok(())
}
