//! The surrogate: the task that a migrated process leaves on its origin node. It runs a two-page
//! stub that loops in an ioctl. There it forwards signals, stops and exits when its body does, and
//! executes the restore helper when the process returns.

pub(crate) mod delegation;
pub(crate) mod departures;
pub(crate) mod helper;
pub(crate) mod record;
pub(crate) mod sessions;
pub(crate) mod shutdown;
pub(crate) mod signals;

use alloc::{sync::Arc, vec::Vec};
use core::time::Duration;

use ckpt::object::signal::GroupStop;
use kapi::{
    alloc::{copied_vec, shared},
    task::{
        control_file::{self, ControlOps},
        current::{CurrentTask, Limits, Stub, SurrogateSignal, OOM_NEVER, STUB_ARGS_LEN_MAX},
    },
    uaccess,
    wait::Mode,
    Errno, Result,
};
use netproto::AttemptId;
use sched_migrate::{guard::relatives::Membership, table::Table, Failure};
use zerocopy::IntoBytes;

use self::{
    departures::{DEPARTURES, OLD_TASKS},
    helper::{
        abort_restore, exec_helper, helper_failed, recover_from_failed_exec, EMPTY_AT, HELPER,
    },
    record::{ExitStatus, HelperState, Record, RECORDS},
    signals::EXITED_GROUPS,
};
use super::{
    object::{group_stop, usage},
    types::ids::is_local,
};
use crate::{job::Tables, net};

/// Turns the calling task into the surrogate of `record`. After an error the task is unusable, and
/// the caller must make it exit.
#[inline(never)]
pub(crate) fn enter(current: &CurrentTask, record: &Arc<Record>) -> Result {
    // Threads that had yet to exit would hold up a group stop.
    kapi::task::park::reap_other_threads(current);
    // A helper that turns back into a surrogate keeps its saved command line.
    let args = if record.saved.lock().is_some() { Vec::new() } else { current.arguments()? };
    let fd = prepare(current, record, &args)?;
    let stub = record.state.lock().stub.ok_or(Errno::EIO)?;
    current.enter_stub(&stub, fd);
    // Forward a pending stop signal now. The kernel would otherwise act on it before the stub's
    // first ioctl, and the body would keep running.
    let _ = forward(current, record);
    Ok(())
}

/// Attributes of the original process that a surrogate shows to others or restores later.
pub(crate) struct SavedAttributes {
    args: Vec<u8>,
    oom_score: i32,
    /// The original resource limits, saved while the surrogate or the helper runs with others.
    limits: Option<Limits>,
    /// The original dumpable flag, saved while the task is the helper, which is not dumpable.
    dumpable: Option<u32>,
}

/// Does everything for [`enter`] except entering the stub, because an exec sets the registers in
/// its own way. Returns the descriptor for the stub's ioctl.
pub(crate) fn prepare(current: &CurrentTask, record: &Arc<Record>, args: &[u8]) -> Result<u32> {
    current.clear_thread_state();
    current.queue_all_signals();
    current.close_all();
    // A Landlock sandbox would prevent the exec of the helper. A returning process recreates it.
    current.leave_sandbox();
    // So would a seccomp filter, which may forbid the stub's calls too.
    current.leave_seccomp()?;
    // The resource limits of the process must not make this fail, which would kill it.
    let (stub, fd) = current.without_limits(|| {
        // At the limit on mappings, unmap the vDSO to make room. The body never fetches its pages.
        let stub = current
            .map_stub()
            .or_else(|_| current.unmap_special().and_then(|()| current.map_stub()))?;
        mimic_process(current, record, &stub, args)?;
        let fd = control_file::open(current, shared(Control(record.clone()))?, 0)?;
        Ok((stub, fd))
    })?;
    restore_attributes(current, record);
    confine(current, record);
    let leads_group = record.task.group() == record.process.pid.0;
    record.update(|state| {
        state.leads_group = leads_group;
        state.stub = Some(stub);
        state.helper = None;
        state.release = !state.keeps_memory;
    });
    Ok(fd)
}

/// Shows the command line of the process, and exempts the surrogate from the OOM killer. Killing it
/// would free almost no memory, and would kill the body.
fn mimic_process(current: &CurrentTask, record: &Record, stub: &Stub, args: &[u8]) -> Result {
    let mut before = record.saved.lock();
    let oom_score = current.set_oom_score(OOM_NEVER);
    if before.is_none() {
        let mut args = copied_vec(&args[..args.len().min(STUB_ARGS_LEN_MAX)])?;
        // Terminate even a truncated command line, or the kernel would read beyond its end.
        if let Some(last) = args.last_mut() {
            *last = 0;
        }
        *before = Some(SavedAttributes { args, oom_score, limits: None, dumpable: None });
    }
    before.as_ref().map_or(Ok(()), |before| current.show_arguments(stub, &before.args))
}

/// Restores the resource limits and the dumpable flag that were saved for the helper.
fn restore_attributes(current: &CurrentTask, record: &Record) {
    let mut before = record.saved.lock();
    let Some(before) = before.as_mut() else { return };
    if let Some(limits) = before.limits.take() {
        current.set_limits(&limits);
    }
    if let Some(dumpable) = before.dumpable.take() {
        current.set_dumpable(dumpable);
    }
}

/// Denies the surrogate any more memory, files or processes. A tracer can make it run arbitrary
/// code, which would be exempt from the OOM killer.
fn confine(current: &CurrentTask, record: &Record) {
    /// `RLIMIT_NPROC`, `RLIMIT_NOFILE`, `RLIMIT_AS`.
    const SHUT: [usize; 3] = [6, 7, 9];
    let mut limits = current.lift_limits();
    if let Some(before) = record.saved.lock().as_mut() {
        before.limits = Some(limits);
    }
    for resource in SHUT {
        (limits.soft[resource], limits.hard[resource]) = (0, 0);
    }
    current.set_limits(&limits);
}

struct Control(Arc<Record>);

impl ControlOps for Control {
    fn ioctl(&self, current: &CurrentTask, cmd: u32, arg: u64) -> Result<u64> {
        if cmd != control_file::WAIT || !self.0.task.is_current() {
            return Err(Errno::ENOTTY);
        }
        wait(current, &self.0, arg)
    }
}

/// What the surrogate's task has to do.
enum Action {
    Exit(ExitStatus),
    /// Stop, or stop again, on the way to user mode.
    Stop,
    Release,
    Lead(Membership),
    ExecHelper(AttemptId),
    /// Forward any signals that have arrived.
    Listen,
}

fn take_action(record: &Record) -> Option<Action> {
    let mut state = record.state.lock();
    if let Some(ended) = state.exit {
        return Some(Action::Exit(ended));
    }
    if state.release {
        state.release = false;
        return Some(Action::Release);
    }
    if let Some(attempt) = state.become_helper.take() {
        state.helper = Some(HelperState { attempt, fds: None, trusted: false });
        return Some(Action::ExecHelper(attempt));
    }
    state.lead.take().map(Action::Lead)
}

fn has_action(record: &Record) -> bool {
    let state = record.state.lock();
    state.has_work() || state.stop.is_some() || state.lead.is_some()
}

/// Has the stub make a system call when the ioctl returns.
fn call_from_stub(page: u64, call: &[u64]) -> Result<u64> {
    uaccess::UserSlice::new(page, size_of_val(call)).write(call.as_bytes())?;
    Ok(u64::from(control_file::STUB_CALL))
}

fn wait(current: &CurrentTask, record: &Record, arg: u64) -> Result<u64> {
    const SETPGID: u64 = 109;
    const SETSID: u64 = 112;
    // The stub may have made the call that `Record::lead` waits for.
    record.wake.wake_all();
    // The score was reset if the task has tried to execute the helper and failed.
    current.set_oom_score(OOM_NEVER);
    recover_from_failed_exec(current, record);
    let chore = next_cleanup_call(current, record, arg)?;
    // Dequeue the signals that the cleanup has left, or a returning process would get them.
    forward(current, record)?;
    if let Some(call) = chore {
        return call_from_stub(arg, &call);
    }
    loop {
        match next(current, record) {
            Action::Exit(ended) => {
                match &ended.usage {
                    Some(used) => usage::exit(current, ended.status, used),
                    None => current.exit(ended.status),
                }
                return Err(Errno::ERESTARTNOINTR);
            }
            Action::Stop => {
                record.suspend_stop_for_work();
                return Err(Errno::ERESTARTNOINTR);
            }
            Action::Lead(Membership::Group) => return call_from_stub(arg, &[SETPGID, 0, 0]),
            Action::Lead(Membership::Session) => return call_from_stub(arg, &[SETSID]),
            Action::Release => release(current, record),
            Action::ExecHelper(attempt) => {
                hide_stop(current, record);
                // The driver does not act on a stop that came before the image did.
                // Other interruptions, such as task work or the freezer, only delay the exec.
                let is_interrupted = !is_local(attempt) && forward(current, record).is_err();
                if is_interrupted && record.state.lock().stopped {
                    abort_restore(record, attempt, Failure::Stopped);
                    return Err(Errno::ERESTARTNOINTR);
                }
                match exec_helper(current, record, attempt, arg) {
                    Ok(()) => return Ok(u64::from(control_file::STUB_CALL)),
                    Err(errno) => helper_failed(record, attempt, errno),
                }
            }
            Action::Listen => forward(current, record)?,
        }
    }
}

/// Waits until the other threads have finished exiting. This polls, because the kernel has no event
/// for it.
pub(super) fn wait_for_other_threads(current: &CurrentTask, record: &Record) -> Result {
    kapi::task::park::reap_other_threads(current);
    while current.leftovers().threads != 0 {
        record.wake.wait(Mode::Killable, Some(Duration::from_millis(1)), || false)?;
    }
    Ok(())
}

/// The next system call with which the stub cleans up a timer or a child that has moved with the
/// process. The array holds the call's number, its arguments, and zeros for a pointer argument.
fn next_cleanup_call(own: &CurrentTask, record: &Record, page: u64) -> Result<Option<[u64; 10]>> {
    const SETITIMER: u64 = 38;
    const WAIT4: u64 = 61;
    const TIMER_DELETE: u64 = 226;
    const WALL: u64 = 0x4000_0000;
    wait_for_other_threads(own, record)?;
    let left = own.leftovers();
    let [number, first, second, third] = if let Ok(timer) = u64::try_from(left.posix_timer) {
        [TIMER_DELETE, timer, 0, 0]
    } else if left.interval_timers != 0 {
        [SETITIMER, left.interval_timers.trailing_zeros().into(), page + EMPTY_AT as u64, 0]
    } else if left.children != 0 {
        [WAIT4, u64::MAX, 0, WALL]
    } else {
        return Ok(None);
    };
    Ok(Some([number, first, second, third, 0, 0, 0, 0, 0, 0]))
}

/// Takes a surrogate out of its stop before it becomes the helper.
fn hide_stop(current: &CurrentTask, record: &Record) {
    let mut state = record.state.lock();
    let taken = Some(group_stop::take(current)).filter(|it| *it != GroupStop::None);
    let begun = state.stop.take().map(|signal| GroupStop::Begun(signal as u8));
    state.hidden_stop = taken.or(begun).unwrap_or(state.hidden_stop);
    state.stopped = false;
}

/// Has an idle surrogate stop if its body is stopped. Returns whether the kernel has to act.
fn follow_stop(current: &CurrentTask, record: &Record) -> bool {
    let mut state = record.state.lock();
    let hidden = core::mem::take(&mut state.hidden_stop);
    // The surrogate catches the terminal's stop signals, so it cannot send one to itself.
    let stop =
        state.stop.take().map_or(hidden, |signal| GroupStop::Begun(signal as u8)).after(hidden);
    state.stopped |= stop.signal().is_some();
    group_stop::restore(current, stop);
    current.rejoin_stop() || stop != GroupStop::None
}

fn next(current: &CurrentTask, record: &Record) -> Action {
    if let Some(duty) = take_action(record) {
        return duty;
    }
    if follow_stop(current, record) {
        return Action::Stop;
    }
    let here = net::own_slot();
    if Some(record.peer().0) == here {
        // The body's node is not known yet, so signals stay queued.
        let known = || has_action(record) || Some(record.peer().0) != here;
        let _ = record.wake.wait(Mode::Killable, None, known);
        return take_action(record).unwrap_or(Action::Listen);
    }
    current.set_signals_unblocked(true);
    // Both signals and duties are checked again, whichever has ended the wait.
    let _ = record.wake.wait(Mode::Interruptible, None, || has_action(record));
    match take_action(record) {
        Some(duty) => {
            current.set_signals_unblocked(false);
            duty
        }
        None => Action::Listen,
    }
}

/// Forwards the pending signals to the body. The ioctl must return any error from here.
fn forward(current: &CurrentTask, record: &Record) -> Result {
    if Some(record.peer().0) == net::own_slot() {
        return if kapi::thread::fatal_signal_pending() {
            Err(Errno::ERESTARTNOINTR)
        } else {
            Ok(())
        };
    }
    // A signal from the time of the move may have found no task on the body's node.
    let has_caught_up = record.state.lock().has_caught_up;
    let outcome = loop {
        match current.surrogate_signal() {
            SurrogateSignal::Forward(signal)
                if has_caught_up && signals::reaches_body_directly(&signal) => {}
            SurrogateSignal::Forward(signal) => {
                if signal.signo != signals::SIGCONT || handle_continue(record) {
                    signals::forward_from(record, &signal);
                }
            }
            SurrogateSignal::Stop(signal) => {
                // The surrogate stops now, and must not stop again when the body reports its stop.
                record.state.lock().stopped = true;
                signals::forward_from(record, &signal);
                break Err(Errno::ERESTARTNOINTR);
            }
            // The driver kills the body when it learns of this task's exit.
            SurrogateSignal::Dying => break Err(Errno::ERESTARTNOINTR),
            SurrogateSignal::Nothing => {
                record.state.lock().has_caught_up = true;
                if kapi::thread::signal_pending() {
                    break Err(Errno::ERESTARTNOINTR);
                }
                break Ok(());
            }
        }
    };
    current.set_signals_unblocked(false);
    outcome
}

/// Handles a `SIGCONT`, and returns whether to forward it. It is not forwarded if it was sent only
/// to wake the surrogate after the body had continued.
fn handle_continue(record: &Record) -> bool {
    let mut state = record.state.lock();
    state.note_continued();
    !core::mem::replace(&mut state.swallow_continue, false)
}

fn release(current: &CurrentTask, record: &Record) {
    let Some(stub) = record.state.lock().stub else {
        return;
    };
    if let Err(errno) = current.unmap_all_but(&stub) {
        log::debug!("{}: cannot unmap the memory that it has left: {errno}", record.process);
    }
}

/// Frees this module's tables at unload.
pub(crate) fn clear(tables: &mut Tables) {
    tables[&RECORDS] = Table::new();
    tables[&EXITED_GROUPS] = Default::default();
    tables[&DEPARTURES] = Default::default();
    tables[&OLD_TASKS] = Table::new();
    tables[&HELPER] = None;
}
