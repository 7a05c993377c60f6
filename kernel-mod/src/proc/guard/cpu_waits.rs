//! The threads that wait for the daemon because of this node's CPU. The table is all the state
//! there is, so a restarted daemon only has to list it.

use alloc::vec::Vec;
use core::{
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use holon_uapi::cpu::{self as uapi, CpuWait};
use kapi::{
    alloc::collected,
    clock,
    keyed::Keyed,
    module::Unloading,
    task::{
        cpu::{self, Sleeper},
        current::{self, CurrentTask},
    },
    thread::fatal_signal_pending,
    uaccess,
    wait::Mode,
    Errno, Global, Result, WaitQueue,
};
use netproto::{GlobalPid, JobId};
use sched_migrate::table::Table;

use crate::{
    base::{
        events::emit,
        ioctl::{read_arg, read_array, write_list, OpenFile},
    },
    job::{self, events, Tables},
    net,
    proc::{guard::root_of_tree, object::cpu::own, surrogate::record::is_surrogate},
};

/// How long a trapped thread keeps its ticket while it is away, times the time scale. Otherwise
/// frequent signals or checkpoints would make every answer come too late.
const ABSENCE_MAX: Duration = Duration::from_secs(1);
/// How often a thread that has to ignore a pending signal looks for a freeze.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// How long an event stands for later waits too, in case it has been lost.
const EVENT_LIFE_NS: u64 = 1_000_000_000;

/// The daemon's decision.
pub(super) enum Answer {
    /// With the addresses of the CPUID instructions to replace.
    Run(Vec<u64>),
    Sigill,
}

/// How a sleep has ended. Unless it was interrupted, the ticket is void.
pub(super) enum Outcome {
    Answered(Answer),
    /// The thread has been killed or has moved, or the features are no longer hidden.
    Over,
    Interrupted,
}

struct Entry {
    wait: CpuWait,
    answer: Option<Answer>,
    left_ns: Option<u64>,
}

impl Entry {
    fn process(&self) -> GlobalPid {
        GlobalPid::new(self.wait.job, self.wait.pid.unsigned_abs())
    }
}

struct Waits {
    all: Table<u64, Entry>,
    last_ticket: u64,
    /// When the daemon was told of a wait, unless it has listed them since.
    announced_ns: Option<u64>,
}

impl Waits {
    const EMPTY: Self = Self { all: Table::new(), last_ticket: 0, announced_ns: None };

    fn prune(&mut self) {
        let (now_ns, max_ns) = (clock::now_ns(), current::nanos(ABSENCE_MAX * net::timescale()));
        self.all.retain(|_, it| it.left_ns.is_none_or(|ns| now_ns.saturating_sub(ns) < max_ns));
    }
}

static WAITS: Keyed<Waits> = Keyed::new(Waits::EMPTY);
static CHANGES: AtomicU64 = AtomicU64::new(0);
static CHANGED: Global<WaitQueue> = Global::new();

pub(crate) fn load() -> Result {
    CHANGED.set(WaitQueue::new()?).map(drop)
}

pub(crate) fn unload(token: &Unloading) {
    if let Ok(mut tables) = job::lock() {
        tables[&WAITS] = Waits::EMPTY;
    }
    CHANGED.clear(token);
}

/// Has all sleeping threads check their entry and their job.
pub(crate) fn wake() {
    CHANGES.fetch_add(1, Ordering::Release);
    CHANGED.get().into_iter().for_each(WaitQueue::wake_all);
}

/// Returns the caller's ticket. `ESRCH` if a freeze has come first, and this is only the task that
/// its process has left behind.
#[inline(never)]
pub(super) fn add(current: &CurrentTask, wait: &CpuWait) -> Result<u64> {
    if current.exiting() || fatal_signal_pending() {
        return Err(Errno::ESRCH);
    }
    let (root, host_pid) = (root_of_tree().ok(), events::signed(cpu::thread_id()));
    let mut tables = job::lock()?;
    let (job, process) = tables.jobs.enclosing().ok_or(Errno::ESRCH)?;
    let pid = events::signed(process.pid.0);
    let root = root.as_ref().filter(|_| job.is_away()).map_or(pid, |it| it.0.pid_in(&job.ns));
    if is_surrogate(&tables, process) {
        return Err(Errno::ESRCH);
    }
    let waits = &mut tables[&WAITS];
    waits.prune();
    let key = |it: &CpuWait| (it.kind, it.start, it.code);
    let is_same = |it: &Entry| it.wait.host_pid == host_pid && key(&it.wait) == key(wait);
    if let Some((ticket, entry)) = waits.all.iter_mut().find(|(_, it)| is_same(it)) {
        entry.left_ns = None;
        return Ok(ticket);
    }
    waits.last_ticket += 1;
    let (ticket, now_ns) = (waits.last_ticket, clock::now_ns());
    let wait = CpuWait { ticket, job: process.job.0, pid, root, host_pid, ..*wait };
    waits.all.insert(ticket, Entry { wait, answer: None, left_ns: None })?;
    if waits.announced_ns.is_none_or(|ns| now_ns.saturating_sub(ns) > EVENT_LIFE_NS) {
        waits.announced_ns = Some(now_ns);
        drop(tables);
        emit(uapi::EV_CPU_WAIT as u16, events::own_slot(), &[]);
    }
    Ok(ticket)
}

/// Sleeps until the wait ends or other task work needs the thread.
pub(super) fn sleep(current: &CurrentTask, ticket: u64, handles_signals: bool) -> Outcome {
    let Some(queue) = CHANGED.get() else { return Outcome::Over };
    let (sleeper, mut mode) = (Sleeper::new(current), (Mode::Interruptible, None));
    loop {
        let before = CHANGES.load(Ordering::Acquire);
        if let Some(outcome) = take_outcome(current, ticket) {
            return outcome;
        }
        if sleeper.has_other_work() {
            return Outcome::Interrupted;
        }
        let waited = queue.wait(mode.0, mode.1, || CHANGES.load(Ordering::Acquire) != before);
        mode = match waited {
            Err(_) if handles_signals && !fatal_signal_pending() => return Outcome::Interrupted,
            Err(_) => (Mode::Killable, Some(POLL_INTERVAL)),
            Ok(_) => (Mode::Interruptible, None),
        };
    }
}

fn take_outcome(current: &CurrentTask, ticket: u64) -> Option<Outcome> {
    let Ok(mut tables) = job::lock() else { return Some(Outcome::Over) };
    let Some(entry) = tables[&WAITS].all.get(ticket) else { return Some(Outcome::Over) };
    let is_over = current.exiting()
        || fatal_signal_pending()
        || is_surrogate(&tables, entry.process())
        || entry.wait.kind == uapi::WAIT_CODE && !cpu::hides();
    if !is_over && entry.answer.is_none() {
        return None;
    }
    let answer = tables[&WAITS].all.remove(ticket)?.answer.filter(|_| !is_over);
    Some(answer.map_or(Outcome::Over, Outcome::Answered))
}

/// Keeps the ticket of a trapped thread for a while.
pub(super) fn leave(ticket: u64) {
    let Ok(mut tables) = job::lock() else { return };
    if let Some(entry) = tables[&WAITS].all.get_mut(ticket) {
        entry.left_ns = Some(clock::now_ns());
    }
}

pub(super) fn remove(ticket: u64) {
    if let Ok(mut tables) = job::lock() {
        tables[&WAITS].all.remove(ticket);
    }
}

/// The entry for the daemon, unless it has been answered or its process has left.
fn listed(tables: &Tables, entry: &Entry) -> Option<CpuWait> {
    let process = entry.process();
    let is_here = tables.jobs.find(process).is_ok();
    let cpu = tables.jobs.get(process.job).ok()?.cpu;
    let (relies, hidden) = (cpu.features(own()).bits(), cpu.hidden(own()).bits());
    if entry.answer.is_some() || !is_here || is_surrogate(tables, process) {
        return None;
    }
    Some(CpuWait { relies, hidden, ..entry.wait })
}

/// [`uapi::CPU_WAITS`].
pub(crate) fn list(_file: &OpenFile, arg: u64) -> Result<u64> {
    let mut tables = job::lock()?;
    tables[&WAITS].prune();
    tables[&WAITS].announced_ns = None;
    let all = collected(tables[&WAITS].all.iter().filter_map(|it| listed(&tables, it.1)).map(Ok))?;
    drop(tables);
    write_list(arg, &all)
}

/// [`uapi::CPU_ANSWER`].
pub(crate) fn answer(_file: &OpenFile, arg: u64) -> Result<u64> {
    let call: uapi::CpuAnswer = read_arg(arg)?;
    let sites = read_array(call.sites, call.count, uapi::SITES_MAX)?;
    let mut tables = job::lock()?;
    let entry = tables[&WAITS].all.get_mut(call.ticket).ok_or(Errno::ENOENT)?;
    match (call.answer, entry.wait.kind) {
        (uapi::ANSWER_RUN, _) => entry.answer = Some(Answer::Run(sites)),
        (uapi::ANSWER_SIGILL, uapi::WAIT_TRAP) => entry.answer = Some(Answer::Sigill),
        (uapi::ANSWER_REVEAL, _) => {
            let job = JobId(entry.wait.job);
            tables.jobs.get_mut(job)?.change_cpu(|cpu| cpu.reveal(own()));
        }
        _ => return Err(Errno::EINVAL),
    }
    drop(tables);
    wake();
    Ok(0)
}

/// [`uapi::CPU_OF_JOB`].
pub(crate) fn of_job(_file: &OpenFile, arg: u64) -> Result<u64> {
    let mut call: uapi::CpuOfJob = read_arg(arg)?;
    let cpu = job::lock()?.jobs.get(JobId(call.job))?.cpu;
    (call.relies, call.hidden) = (cpu.features(own()).bits(), cpu.hidden(own()).bits());
    uaccess::write(arg, &call).map(|()| 0)
}
