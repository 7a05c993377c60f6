//! Forwards signals from a surrogate to its body, and reports stops, continuations and the exit of
//! the body back to the surrogate.

use alloc::collections::VecDeque;
use core::ops::RangeInclusive;

use ckpt::limits::TIME_NS_MAX;
use kapi::{
    keyed::Keyed,
    task::{current::SigInfo, Task},
};
use netproto::{
    msg::{
        process::Ids,
        surrogate::{Continued, Exited, ExitedAck, Signal, SignalFlags, Stopped, Usage},
    },
    Epoch, GlobalPid, JobId, Kind, Message, Slot,
};

use super::{
    departures::DEPARTURES,
    record::{ExitStatus, Record, Role, RECORDS},
    shutdown,
};
use crate::{
    proc::runtime::{self, residents::SPACES, Runtime},
    remote_fd,
};

pub(crate) static EXITED_GROUPS: Keyed<ExitedGroups> = Keyed::new(ExitedGroups(VecDeque::new()));

const KILL: SigInfo = SigInfo { bytes: [0; 48], signo: 9, shared: 1, group: 0 };
pub(crate) const SIGHUP: u32 = 1;
pub(crate) const SIGSTOP: u32 = 19;
pub(crate) const SIGCONT: u32 = 18;

/// The `si_code` values of `kill` and `tgkill`, which `sigqueue` cannot forge.
pub(crate) const SI_USER: i32 = 0;
pub(crate) const SI_TKILL: i32 = -6;

/// The offsets of the fields in a `siginfo_t`.
mod at {
    pub(crate) const CODE: usize = 8;
    pub(crate) const PID: usize = 16;
    pub(crate) const UID: usize = 20;
    pub(crate) const VALUE: usize = 24;
}

fn word(bytes: &[u8; 48], at: usize) -> u32 {
    bytes.get(at..).and_then(|rest| rest.first_chunk()).map_or(0, |word| u32::from_ne_bytes(*word))
}

/// Whether a signal comes from a child or a timer on this node. It is stale, because the children
/// and timers have moved with the process.
fn is_left_over(signal: &SigInfo) -> bool {
    /// `SIGALRM`, `SIGCHLD`, `SIGVTALRM` and `SIGPROF`.
    const SIGNALS: [u32; 4] = [14, 17, 26, 27];
    const SI_TIMER: i32 = -2;
    let code = word(&signal.bytes, at::CODE) as i32;
    code == SI_TIMER || code > 0 && SIGNALS.contains(&signal.signo)
}

/// Whether the body gets this signal from the init on its own node too. An init signals either a
/// process group or all tasks on its node, and the daemon asks every node for the latter.
///
/// `SIGCONT` does not count, because it has to follow a `SIGSTOP` that may still be on its way.
pub(super) fn reaches_body_directly(signal: &SigInfo) -> bool {
    let is_from_init =
        word(&signal.bytes, at::CODE) as i32 == SI_USER && word(&signal.bytes, at::PID) == 1;
    is_from_init && signal.group == 0 && signal.signo != SIGCONT
}

pub(crate) fn is_from_kernel(signal: &SigInfo) -> bool {
    const SI_KERNEL: u32 = 0x80;
    word(&signal.bytes, at::CODE) == SI_KERNEL
}

/// Sends a signal of the surrogate's terminal to a process group of its tree.
fn forward_to_group(surrogate: &Record, group: u32, signo: u32) {
    let signal = to_group(signo, surrogate.task.user());
    send(surrogate.process, group, surrogate.peer(), &signal, SignalFlags::VALUE);
}

/// Sends `SIGHUP` to a delegated foreground group if the surrogate, which has exited, led the
/// terminal's session.
pub(crate) fn hang_up_foreground(surrogate: &Record) {
    let delegation = surrogate.state.lock().delegation;
    if let Some(it) = delegation.filter(|it| it.is_of_leader) {
        forward_to_group(surrogate, it.group, SIGHUP);
    }
}

/// Forwards a signal to the body. It is lost only if the body's node is.
pub(crate) fn forward(process: GlobalPid, slot: Slot, epoch: Epoch, signal: &SigInfo) {
    forward_to(process, 0, slot, epoch, signal);
}

/// Like [`forward`], but to the thread `member` of the body's tree, or to that thread's process.
pub(crate) fn forward_to(
    process: GlobalPid,
    member: u32,
    slot: Slot,
    epoch: Epoch,
    signal: &SigInfo,
) {
    send(process, member, (slot, epoch), signal, SignalFlags::VALUE);
}

/// Forwards a signal that a surrogate has received, and says whether it leads its group.
pub(crate) fn forward_from(surrogate: &Record, signal: &SigInfo) {
    let delegation = surrogate.state.lock().delegation;
    if let Some(it) = delegation.filter(|it| it.takes(signal)) {
        return forward_to_group(surrogate, it.group, signal.signo);
    }
    let leads = match surrogate.task.group() {
        // It may have been killed and reaped already.
        0 => surrogate.state.lock().leads_group,
        group => group == surrogate.process.pid.0,
    };
    let mut flags = SignalFlags::VALUE;
    flags.set(SignalFlags::NOT_LEADER, !leads);
    send(surrogate.process, 0, surrogate.peer(), signal, flags);
}

fn send(
    process: GlobalPid,
    member: u32,
    (slot, epoch): (Slot, Epoch),
    signal: &SigInfo,
    mut flags: SignalFlags,
) {
    if is_left_over(signal) {
        return;
    }
    flags.set(SignalFlags::PROCESS, signal.shared != 0);
    flags.set(SignalFlags::GROUP, signal.group != 0);
    let value = signal.bytes.get(at::VALUE..).and_then(|rest| rest.first_chunk());
    let message = Signal {
        process,
        epoch,
        signo: i32::try_from(signal.signo).unwrap_or(0),
        code: word(&signal.bytes, at::CODE) as i32,
        sender_pid: word(&signal.bytes, at::PID),
        sender_uid: word(&signal.bytes, at::UID),
        flags,
        member,
        value: value.map_or(0, |value| u64::from_ne_bytes(*value)),
    };
    runtime::send(slot, Signal::KIND, &message.encode());
}

/// Builds a signal that the user `sender` has sent to a process group.
pub(crate) fn to_group(signo: u32, sender: u32) -> SigInfo {
    let mut signal = SigInfo { signo, group: 1, ..KILL };
    signal.bytes[at::UID..][..4].copy_from_slice(&sender.to_ne_bytes());
    signal
}

/// Builds the `siginfo_t` of a signal that a process has sent.
pub(crate) fn info_bytes(code: i32, pid: u32, uid: u32, value: u64) -> [u8; 48] {
    let mut info = [0; 48];
    let mut put = |at: usize, bytes: &[u8]| info[at..at + bytes.len()].copy_from_slice(bytes);
    put(at::CODE, &code.to_ne_bytes());
    put(at::PID, &pid.to_ne_bytes());
    put(at::UID, &uid.to_ne_bytes());
    put(at::VALUE, &value.to_ne_bytes());
    info
}

/// Whether a process may pass this `siginfo_t` to another one.
pub(crate) fn may_be_queued(info: &[u8; 48]) -> bool {
    let code = word(info, at::CODE) as i32;
    code < SI_USER && code != SI_TKILL
}

/// Forwards the `SIGSTOP` that a surrogate has received and cannot forward itself.
pub(crate) fn forward_stop(record: &Record) {
    record.state.lock().stopped = true;
    let sender = record.task.group_signal_sender(SIGSTOP);
    let signal = sender.map_or(SigInfo { signo: SIGSTOP, ..KILL }, |user| to_group(SIGSTOP, user));
    forward_from(record, &signal);
}

/// The process groups of the bodies that have exited most recently, and at home those of the
/// orphans that have returned.
///
/// A signal to a group is addressed to a body, and must reach the rest of the group even if that
/// body has exited while the signal was on its way.
#[derive(Default)]
pub(crate) struct ExitedGroups(VecDeque<(GlobalPid, u32, Option<Ids>)>);

impl ExitedGroups {
    const LEN_MAX: usize = 256;

    pub(crate) fn note(&mut self, record: &Record) {
        let Some(group) = record.state.lock().group else { return };
        let ids = record.state.lock().home_ids;
        self.add(record.process, group, ids);
    }

    /// Notes a group that no surrogate leads to, and the IDs that it stands for.
    pub(crate) fn add(&mut self, root: GlobalPid, group: u32, ids: Option<Ids>) {
        if self.0.len() == Self::LEN_MAX {
            self.0.pop_back();
        }
        if self.0.try_reserve(1).is_ok() {
            self.0.push_front((root, group, ids));
        }
    }

    fn of(&self, process: GlobalPid) -> Option<u32> {
        self.0.iter().find(|(one, ..)| *one == process).map(|(_, group, _)| *group)
    }

    /// Those of one job.
    pub(crate) fn of_job(&self, job: JobId) -> impl Iterator<Item = u32> + '_ {
        self.0.iter().filter(move |(root, ..)| root.job == job).map(|(_, group, _)| *group)
    }

    /// The IDs that the orphans in such a group have in their job.
    pub(crate) fn ids(&self, job: JobId, group: u32) -> Option<Ids> {
        let (root, _, ids) =
            self.0.iter().find(|(root, its, _)| root.job == job && *its == group)?;
        ids.map(|ids| if root.pid.0 == group { Ids { group: group.into(), ..ids } } else { ids })
    }
}

/// Kills the body of a surrogate that was killed. If a user has killed the surrogate's whole group,
/// the members that this user may signal are killed too.
pub(crate) fn forward_kill(surrogate: &Record, group_killer: Option<u32>) {
    forward_from(surrogate, &group_killer.map_or(KILL, |user| to_group(KILL.signo, user)));
}

/// Kills a body that has no surrogate.
pub(crate) fn kill_body(process: GlobalPid, slot: Slot, epoch: Epoch) {
    forward(process, slot, epoch, &KILL);
}

/// Forwards the kill of a task whose process has already moved. This is skipped on a node that is
/// shutting down, which kills all its remaining tasks: the process has been evacuated.
pub(crate) fn pass_on_kill(process: GlobalPid, member: u32, slot: Slot, epoch: Epoch) {
    if !shutdown::is_shutting_down() {
        forward_to(process, member, slot, epoch, &KILL);
    }
}

fn to_info(message: &Signal) -> SigInfo {
    SigInfo {
        bytes: info_bytes(message.code, message.sender_pid, message.sender_uid, message.value),
        signo: message.signo.unsigned_abs(),
        shared: u32::from(message.flags.contains(SignalFlags::PROCESS)),
        group: 0,
    }
}

/// Handles a message of the SURROGATE class, on the driver thread.
#[inline(never)]
pub(crate) fn message(proc: &'static Runtime, message: &Message) {
    let bytes = &message.payload[..];
    let known = match message.kind {
        Kind::SURROGATE_SIGNAL => {
            Signal::decode(bytes).map(|signal| receive(proc, message.from, &signal))
        }
        Kind::SURROGATE_EXITED => {
            Exited::decode(bytes).map(|exited| body_exited(proc, message.from, &exited))
        }
        Kind::SURROGATE_STOPPED => {
            Stopped::decode(bytes).map(|stopped| body_stopped(proc, message.from, &stopped))
        }
        Kind::SURROGATE_CONTINUED => {
            Continued::decode(bytes).map(|continued| body_continued(proc, message.from, &continued))
        }
        // No state is kept for an exit that has been reported.
        Kind::SURROGATE_EXITED_ACK => ExitedAck::decode(bytes).map(drop),
        _ => return,
    };
    if let Err(error) = known {
        log::warn!("invalid message {:#06x} from node {}: {error}", message.kind.0, message.from);
    }
}

/// Whether a forwarded signal may be delivered. The kernel has checked it against the surrogate's
/// user. If the body has since become another user's, it gets only `SIGKILL`, `SIGSTOP`, `SIGCONT`
/// and signals that no unprivileged user can forge.
fn may_send(body: &Record, signal: &Signal) -> bool {
    let is_roots = matches!(signal.code, SI_USER | SI_TKILL) && signal.sender_uid == 0;
    body.user == 0
        || body.task.is_owned_by(body.user)
        || signal.code > 0
        || [KILL.signo, SIGSTOP, SIGCONT].contains(&signal.signo.unsigned_abs())
        || is_roots
}

fn receive(proc: &Runtime, from: Slot, signal: &Signal) {
    const SIGIO: i32 = 29;
    /// The `si_code` values from `POLL_IN` to `POLL_HUP`.
    const POLL_CODES: RangeInclusive<i32> = 1..=6;
    let is_for_it = {
        let mover = proc.mover.lock();
        mover.as_ref().is_some_and(|mover| mover.accepts_signal(signal.process, from, signal.epoch))
    };
    let next = proc.tables.lock()[&DEPARTURES].redirect(from, signal);
    if let Some((slot, signal)) = next.filter(|_| !is_for_it) {
        return runtime::send(slot, Signal::KIND, &signal.encode());
    }
    if signal.signo == SIGIO || POLL_CODES.contains(&signal.code) {
        remote_fd::wake_signalling();
    }
    deliver(proc, from, signal, is_for_it);
}

fn deliver(proc: &Runtime, from: Slot, signal: &Signal, is_for_it: bool) {
    let process = signal.process;
    let tables = proc.tables.lock();
    let Ok(job) = tables.jobs.get(process.job) else { return };
    // An adopted orphan has no directory entry, but its source may still forward late signals.
    let is_late = tables[&RECORDS].get(process).is_none()
        && tables[&SPACES].get(process).is_some_and(|space| space.source() == from);
    // If the root has exited, the signal may still be meant for the rest of its tree.
    if !is_for_it && !is_late && tables.jobs.find(process).is_ok_and(|root| !root.dead()) {
        log::debug!("{process}: dropped a stale signal from node {from}");
        return;
    }
    let may = match tables[&RECORDS].get(process) {
        Some(record) if record.role() == Role::Surrogate => return,
        record => record.is_none_or(|record| may_send(record, signal)),
    };
    if signal.flags.contains(SignalFlags::GROUP) && signal.member != 0 {
        return job.init.signal_as_terminal(
            signal.member,
            signal.signo.unsigned_abs(),
            signal.sender_uid,
        );
    }
    if signal.flags.contains(SignalFlags::GROUP) && signal.code >= SI_USER {
        let (record, own) = (tables[&RECORDS].get(process), process.pid.0);
        let of_record = record.and_then(|it| it.state.lock().group);
        let former = of_record.or_else(|| tables[&EXITED_GROUPS].of(process));
        // The surrogate stays in its group when the body starts or joins another one.
        let not_leader = signal.flags.contains(SignalFlags::NOT_LEADER);
        let now = record.map(|it| it.task.group());
        let has_left = not_leader && now.is_some_and(|now| now == own || Some(now) != former);
        let id = match former.filter(|_| has_left || tables.jobs.find(process).is_err()) {
            // It had left before it came here, and no descendant had stayed in that group.
            Some(group) if not_leader && group == own => None,
            former => former.or(Some(own)),
        };
        if let Some(id) = id {
            job.ns.signal_group(id, &to_info(signal), signal.sender_uid);
        }
        // `SIGKILL` has killed the surrogate, and the body cannot outlive that.
        if has_left && signal.signo.unsigned_abs() != KILL.signo {
            return;
        }
    }
    if !may {
        log::debug!("{process}: dropped a signal: user {} lacks permission", signal.sender_uid);
        return;
    }
    let id = if signal.member == 0 { process.pid.0 } else { signal.member };
    // If the task has just exited, its exit is about to be reported.
    let _ = Task::find_thread(&job.ns, id).and_then(|task| task.signal(&to_info(signal)));
    let ends_hangup = signal.signo.unsigned_abs() == SIGCONT && is_from_kernel(&to_info(signal));
    if let Some(body) = tables[&RECORDS].get(process).filter(|_| ends_hangup) {
        body.state.lock().hangups += 1;
        body.wake.wake_all();
    }
}

/// Whether `from` runs the body in this epoch, and so may report on it.
fn runs_body(proc: &Runtime, process: GlobalPid, from: Slot, epoch: Epoch) -> bool {
    let mover = proc.mover.lock();
    mover.as_ref().is_some_and(|mover| mover.runs_body(process, from, epoch))
}

fn body_exited(proc: &Runtime, from: Slot, exited: &Exited) {
    let Exited { process, epoch, .. } = *exited;
    runtime::send(from, ExitedAck::KIND, &ExitedAck { process, epoch }.encode());
    if !runs_body(proc, process, from, epoch) {
        return;
    }
    let record = proc.tables.lock()[&RECORDS].get(process).cloned();
    if let Some(record) = record {
        let usage = Usage {
            user_ns: exited.usage.user_ns.min(TIME_NS_MAX),
            system_ns: exited.usage.system_ns.min(TIME_NS_MAX),
            ..exited.usage
        };
        let usage = Some(usage).filter(|usage| *usage != Usage::default());
        let ended = ExitStatus { status: exited.status as i32, usage };
        record.update(|state| state.exit = Some(ended));
    }
}

fn body_stopped(proc: &Runtime, from: Slot, stopped: &Stopped) {
    if !runs_body(proc, stopped.process, from, stopped.epoch) {
        return;
    }
    let record = proc.tables.lock()[&RECORDS].get(stopped.process).cloned();
    if let Some(record) = record {
        record.update(|state| {
            state.stop = (!state.stopped).then_some(stopped.signo.into());
            state.stopped = true;
        });
    }
}

fn body_continued(proc: &Runtime, from: Slot, continued: &Continued) {
    if !runs_body(proc, continued.process, from, continued.epoch) {
        return;
    }
    let record = proc.tables.lock()[&RECORDS].get(continued.process).cloned();
    let Some(record) = record else { return };
    let was_stopped = {
        let mut state = record.state.lock();
        let was_stopped = state.stopped && state.stop.is_none();
        state.note_continued();
        state.swallow_continue |= was_stopped;
        was_stopped
    };
    if was_stopped {
        let _ = record.task.signal(&SigInfo { signo: SIGCONT, shared: 1, ..SigInfo::default() });
    }
}

/// Reports to the surrogate that the job's init has seen a child stop or continue. Returns whether
/// the child is a body.
pub(crate) fn body_state(proc: &Runtime, process: GlobalPid, stopped: Option<u32>) -> bool {
    let record = proc.tables.lock()[&RECORDS].get(process).cloned();
    let Some(record) = record.filter(|record| record.role() == Role::Body) else {
        return false;
    };
    let (slot, epoch) = record.peer();
    match stopped {
        Some(signo) => {
            let signo = u16::try_from(signo).unwrap_or(SIGSTOP as u16);
            runtime::send(slot, Stopped::KIND, &Stopped { process, epoch, signo }.encode());
        }
        None => runtime::send(slot, Continued::KIND, &Continued { process, epoch }.encode()),
    }
    record.update(|state| state.stopped = stopped.is_some());
    true
}

/// Reports the exit of a body to its surrogate. A body that is lost together with this node is not
/// reported. The origin waits for the loss of the node instead, so that a restarted program cannot
/// overlap with what remains here.
pub(crate) fn report_exit(process: GlobalPid, slot: Slot, epoch: Epoch, ended: &ExitStatus) {
    if shutdown::is_lost(slot, ended) {
        return;
    }
    let message = Exited {
        process,
        epoch,
        status: ended.status.unsigned_abs() & 0xffff,
        usage: ended.usage.unwrap_or_default(),
    };
    runtime::send(slot, Exited::KIND, &message.encode());
}
