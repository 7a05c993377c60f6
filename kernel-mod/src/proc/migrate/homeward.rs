//! Migrates processes that can continue only on their job's home. A process that finds this out in
//! a system call or page fault waits for the migration on its return to user mode, where it holds
//! no lock, and then restarts the call or the access.
//!
//! The wait has a time limit, because the obstacle may be waiting for the process. In a balanced
//! job, it is much longer if the latest attempt has failed for a cause that passes by itself.

pub(crate) mod pending;
pub(crate) mod recall;
mod start;

use alloc::{sync::Arc, vec::Vec};
use core::{sync::atomic::Ordering, time::Duration};

use kapi::{
    alloc::shared,
    clock,
    task::{
        current::{self, CurrentTask},
        park::{self, AfterPark, Parked},
        Task,
    },
    thread::fatal_signal_pending,
    Errno, Result,
};
use netproto::{GlobalPid, JobId};
use sched_migrate::Failure;

use self::{
    pending::PendingReturn,
    start::{Outcome, Start},
};
use crate::{
    net,
    proc::{
        dump::outgoing::move_of,
        runtime::{self, Runtime},
        surrogate::record::is_surrogate,
    },
};

/// How long a process waits, times the time scale.
const WAIT: Duration = Duration::from_secs(10);
/// How many times longer a [patient](ReturnReason::is_patient) one waits, unless it is blocked.
const PATIENT_WAITS: u64 = 6;
/// How many times longer a balanced process waits while each obstacle is one that usually passes.
/// Even such an obstacle, like the tracer of a surrogate, may be waiting for the process.
const RENEWED_WAITS: u64 = 60;
/// The pause before such a wait begins anew, times the time scale.
const RENEWAL_PAUSE: Duration = Duration::from_secs(1);
/// The most migrations that any other process starts.
const TRIES_MAX: u8 = 3;
/// The delay before a temporarily blocked process is inspected again, times the time scale.
const PAUSE: Duration = Duration::from_millis(100);

/// A reason why processes have to migrate home.
pub(crate) trait ReturnReason: Send + Sync + 'static {
    /// Distinguishes this need from others of the same process.
    fn key(&self) -> u64 {
        0
    }

    /// The processes that are known to have this need, whether or not they have reported it.
    fn processes(&self) -> Result<Vec<Task>> {
        Ok(Vec::new())
    }

    /// Whether the caller moves only as part of one of [`Self::processes`], never by itself.
    fn takes_whole_tree(&self) -> bool {
        false
    }

    /// Whether the caller can do without the move. It then waits for no descendant on another
    /// node, and after a refusal does not try again for a while.
    fn is_optional(&self) -> bool {
        false
    }

    /// Whether doing without the move would keep the caller from returning later.
    fn prevents_return(&self) -> bool {
        false
    }

    /// Whether the caller keeps trying after refusals and failed moves. Another thread or process
    /// may be about to close the file that blocks the move, and the home may find room.
    fn is_patient(&self) -> bool {
        false
    }

    /// False while the need may be about to go away. The caller then only pauses and tries again.
    fn is_certain(&self) -> bool {
        true
    }

    /// Reports that a process has started to migrate, or that it cannot.
    fn report(&self, _process: GlobalPid, _goes: bool) {}
}

fn wait_ns() -> u64 {
    current::nanos(WAIT * net::timescale())
}

fn time_left(until_ns: u64) -> Duration {
    Duration::from_nanos(until_ns.saturating_sub(clock::now_ns()))
}

/// Has the caller wait for its migration home. Returns `true` if it must then restart its system
/// call with `ERESTARTNOINTR` or repeat its fault, and `false` if it cannot move and has to fail.
pub(crate) fn request_return(reason: impl ReturnReason) -> bool {
    let key = reason.key();
    let was_refused =
        || pending::get().and_then(|all| all.with_current(key, |entry| entry.is_refused));
    if reason.is_optional() && was_refused() == Ok(true) {
        return false;
    }
    if reason.is_patient() && was_refused() == Ok(true) {
        // Without memory for this, the next call merely waits again.
        let _ = pending::get().and_then(|all| all.with_current(key, PendingReturn::lose_patience));
        return false;
    }
    let request = || {
        let thread = Task::current_thread()?;
        pending::get()?.with_current(key, |entry| entry.register(&thread))??;
        park::request(&thread, shared(Waiter(reason))?)
    };
    request().inspect_err(|_| forget(key)).is_ok()
}

/// Drops the caller's state for the need with this key, which has been resolved on this node.
pub(crate) fn forget(reason: u64) {
    pending::get().iter().for_each(|all| all.forget(reason));
}

/// Tells the waiting processes of a job why a migration home has failed.
pub(crate) fn note_failure(job: JobId, failure: Failure) {
    pending::get().iter().for_each(|all| all.set_obstructed(job, !failure.passes()));
}

/// Starts the migrations of all processes that have a need, without waiting for them to finish.
pub(crate) fn start_returns(job: JobId, reason: &dyn ReturnReason) -> Result {
    let (proc, until_ns) = (runtime::get()?, clock::now_ns().saturating_add(wait_ns()));
    let _guard = pending::get()?.lock_job(job, until_ns)?;
    let processes = reason.processes()?;
    // The need may have been caused by a move that has failed since.
    if !reason.is_certain() {
        return Ok(());
    }
    Start { proc, job, reason, until_ns, is_reported: false }.all(&processes).map(drop)
}

struct Waiter<N>(N);

/// Starts the caller's migration and waits for it. Fails if the caller has to stay. The freeze
/// interrupts each wait, as a signal does.
fn return_home(proc: &'static Runtime, reason: &dyn ReturnReason) -> Result {
    let process = proc.tables.lock().jobs.current().ok_or(Errno::ESRCH)?.1;
    // The freeze may have come first, and this is then the task that the process has left behind.
    if fatal_signal_pending() || is_surrogate(&proc.tables.lock(), process) {
        return Ok(());
    }
    let under_way = || move_of(&proc.tables.lock(), process).cloned();
    let returns = pending::get()?;
    let span_ns = wait_ns() * if reason.is_patient() { PATIENT_WAITS } else { 1 };
    let Some(until_ns) = returns.arrive(process.job, reason.key(), span_ns) else { return Ok(()) };
    if under_way().is_none() {
        let Some(_guard) = returns.lock_job(process.job, until_ns)? else { return Ok(()) };
        // Most of the wait is kept for the migration itself.
        let is_overdue = time_left(until_ns) < WAIT * net::timescale() * 3 / 4;
        if under_way().is_none() && (reason.is_certain() || is_overdue) {
            begin(&Start { proc, job: process.job, reason, until_ns, is_reported: false })?;
        }
    }
    let (pause, mut end_ns) = (PAUSE * net::timescale(), until_ns);
    match under_way() {
        Some(outgoing) if !outgoing.is_homeward() => {
            // Such a move has its own time limit, and must not use up the caller's. The state is
            // dropped first, because after a freeze the caller does not see the move end.
            returns.forget(reason.key());
            outgoing.wait_finished(WAIT * net::timescale());
            if outgoing.is_over() {
                // The finished move may still be in the table, so a retry at once would spin.
                returns.pause(pause);
            }
            return Ok(());
        }
        Some(outgoing) => {
            // A large or slow tree gets more time to finish a migration, but not to begin another.
            let extended_ns = until_ns.saturating_add(outgoing.extra_ns.load(Ordering::Relaxed));
            returns.with_current(reason.key(), |entry| entry.extended_ns = extended_ns)?;
            outgoing.wait_finished(time_left(extended_ns));
            if !outgoing.is_over() {
                end_ns = extended_ns;
            }
        }
        None => returns.pause(pause),
    }
    if time_left(end_ns) <= pause {
        return Err(Errno::ETIMEDOUT);
    }
    if under_way().is_none() {
        returns.end_extension(reason.key());
    }
    Ok(())
}

/// Starts the migration of the caller, or of an ancestor with the same need.
fn begin(start: &Start<'_>) -> Result {
    let (returns, key) = (pending::get()?, start.reason.key());
    let (is_patient, now_ns) = (start.reason.is_patient(), clock::now_ns());
    let (is_refused, tries, since_ns, retry_ns) =
        returns.with_current(key, |it| (it.is_refused, it.tries, it.since_ns, it.retry_ns))?;
    if is_refused {
        return Err(Errno::EPERM);
    }
    if tries >= TRIES_MAX && !is_patient {
        return Err(Errno::ETIMEDOUT);
    }
    if is_patient && now_ns < retry_ns {
        return Ok(());
    }
    let (own, mut line) = (Task::current()?, start.reason.processes()?);
    if !start.reason.takes_whole_tree() {
        line.retain(|other| other.identity() != own.identity() && own.is_in_tree_of(other));
        line.try_reserve(1)?;
        line.push(own);
    }
    // Each attempt may freeze the tree, so the pauses between them grow.
    let waited_ns = now_ns.saturating_sub(since_ns);
    let back_off = |tries| {
        returns.with_current(key, |it| (it.tries, it.retry_ns) = (tries, now_ns + waited_ns / 2))
    };
    let start = Start { is_reported: is_patient && tries != 0, ..*start };
    let outcome = start.all(&line)?;
    if outcome != Outcome::Started {
        returns.with_current(key, |it| it.is_obstructed = outcome != Outcome::Retry)?;
    }
    match outcome {
        Outcome::Started => back_off(tries.saturating_add(1)),
        Outcome::Refused if is_patient && waited_ns < wait_ns() => back_off(tries),
        Outcome::Scattered if start.reason.is_optional() => Err(Errno::EPERM),
        Outcome::Retry | Outcome::Stalled | Outcome::Scattered => Ok(()),
        Outcome::Refused => Err(Errno::EPERM),
    }
}

/// Lets a wait that has run out begin anew, if the caller must not notice that it was moved.
fn wait_on(proc: &Runtime, reason: &dyn ReturnReason, errno: Errno) -> Result {
    let returns = pending::get()?;
    let is_balanced = proc.tables.lock().jobs.current().is_some_and(|(job, _)| job.balance);
    let limit_ns = match () {
        () if !reason.is_optional() => wait_ns() * RENEWED_WAITS,
        () if reason.prevents_return() => wait_ns() * PATIENT_WAITS,
        () => return Err(errno),
    };
    if errno != Errno::ETIMEDOUT || !is_balanced || !returns.renew(reason.key(), limit_ns) {
        return Err(errno);
    }
    returns.pause(RENEWAL_PAUSE * net::timescale());
    Ok(())
}

impl<N: ReturnReason> Parked for Waiter<N> {
    fn parked(self: Arc<Self>, current: &CurrentTask) -> AfterPark {
        if let Some(proc) = runtime::get().ok().filter(|_| !current.exiting()) {
            if return_home(proc, &self.0).or_else(|it| wait_on(proc, &self.0, it)).is_err() {
                let process = proc.tables.lock().jobs.current().map(|(_, process)| process);
                if let Some(process) = process.filter(|_| self.0.is_patient()) {
                    self.0.report(process, false);
                }
                // If this fails for lack of memory, the restarted call will fail for it too.
                let _ = pending::get()
                    .and_then(|all| all.with_current(self.0.key(), PendingReturn::refuse));
            }
        }
        AfterPark::Resume
    }
}
