//! Makes the processes that a balanced job has on other nodes visible on its home, so that `ps`,
//! `top` and `kill` inside the job cover all of them.
//!
//! Once a second the home asks the nodes that run the job's processes to describe them. It gives
//! each surrogate the CPU time of its process, and has the init keep a proxy for each process that
//! has no surrogate. A job that is entirely at home causes no requests.

use super::{inventory, Jobs};
use crate::host::{proc_status, tasks};
use crate::init::proto::{InitReply, InitRequest, Proxied};
use crate::rpc::{request, CallError, QUERY_TIME};
use holon_api::{arg, ApiError, Code, ProcessId, ProcessState};
use holon_uapi::proc::{ProcInfo, ROLE_SURROGATE};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// The most processes of one job that a node describes.
const PROCESSES_MAX: usize = 512;
/// The most bytes of a command line that a proxy shows.
const COMMAND_LEN_MAX: usize = 1024;
/// The most signals that wait to be forwarded.
const SIGNALS_MAX: usize = 4096;
/// How long a process that no node has is looked for, since it may be in the middle of a move.
const MOVE_TIME: Duration = Duration::from_millis(500);
/// How long a signal is retried while the daemon of some node cannot be reached.
const RESTART_TIME: Duration = Duration::from_secs(15);
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// Describes the processes that a job has on the receiver.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct DescribeProcesses {
    job: u32,
}
request!(DescribeProcesses => Description);

/// What a job has on one node.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Description {
    processes: Vec<Described>,
    /// The slots of the nodes to which its processes have moved on from there.
    onward: BTreeSet<u32>,
}

/// Signals a process if it runs on the receiver, and replies whether it does. The home's kernel has
/// checked the sender's permission.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct SignalProcess {
    process: ProcessId,
    signal: i32,
}
request!(SignalProcess => bool);

/// A process on another node.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Described {
    identity: Proxied,
    user_ns: u64,
    system_ns: u64,
}

/// What the home knows of the remote processes of its jobs.
#[derive(Default)]
pub(super) struct Mirror {
    /// By job, the slot of the node on which each PID was last seen.
    seen: Mutex<BTreeMap<u32, BTreeMap<i32, u32>>>,
    /// Signals that wait to be forwarded in order. The first one is being sent.
    signals: Mutex<VecDeque<SignalProcess>>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Adds the handlers of this file.
pub(super) fn register(jobs: &Arc<Jobs>) {
    let handlers = &jobs.cluster.handlers;
    handlers.add(jobs, |jobs, DescribeProcesses { job }, _| {
        let known = jobs.node.device.as_ref().and_then(|device| device.processes().ok());
        let onward = surrogates(&known.unwrap_or_default(), job).into_values().collect();
        Ok(Description { processes: describe(jobs, job), onward })
    });
    handlers.add(jobs, |jobs, SignalProcess { process, signal }, _| {
        let is_here = inventory::numbered_rows(jobs).values().any(|row| row.id == process);
        let Some(init) = jobs.inits.get(process.job).filter(|_| is_here) else { return Ok(false) };
        let request = InitRequest::Signal { pid: process.pid.cast_signed(), signal };
        match init.call(&request, &[], jobs.node.time(QUERY_TIME)) {
            Ok(reply) => Ok(matches!(reply, InitReply::Done { .. })),
            Err(error) => Err(ApiError::new(Code::Failure, "cannot send a signal", error)),
        }
    });
}

/// For each surrogate of a job, the slot of the node to which its process has moved.
fn surrogates(known: &[ProcInfo], job: u32) -> BTreeMap<i32, u32> {
    let is_surrogate = |it: &&ProcInfo| it.job == job && it.role == ROLE_SURROGATE;
    known.iter().filter(is_surrogate).map(|it| (it.pid, it.slot)).collect()
}

fn describe(jobs: &Jobs, job: u32) -> Vec<Described> {
    let tick_ns = 1_000_000_000 / procfs::ticks_per_second();
    let rows = inventory::numbered_rows(jobs).into_iter();
    let living = rows.filter(|(_, row)| row.job == job && row.state != ProcessState::Zombie);
    let mut living: Vec<_> = living.collect();
    living.sort_by_key(|(_, row)| row.pid);
    let described = living.into_iter().filter_map(|(host_pid, row)| {
        let host_pid = host_pid.cast_signed();
        let stat = procfs::process::Process::new(host_pid).and_then(|it| it.stat()).ok()?;
        let status = proc_status::read(host_pid).ok()?;
        let identity = Proxied {
            pid: row.pid.cast_signed(),
            uid: status.ruid,
            gid: status.rgid,
            name: stat.comm,
            command: arg::shortened_to(row.command, COMMAND_LEN_MAX),
        };
        Some(Described { identity, user_ns: stat.utime * tick_ns, system_ns: stat.stime * tick_ns })
    });
    described.take(PROCESSES_MAX).collect()
}

/// Updates the surrogates and proxies of all balanced jobs of this home.
pub(crate) fn tick(jobs: &Arc<Jobs>) {
    let is_ours = |job: &u32| {
        jobs.cluster.job(*job).is_some_and(|it| it.balance && it.home == jobs.node.own())
    };
    let ours: Vec<u32> = jobs.inits.jobs().into_iter().filter(is_ours).collect();
    lock(&jobs.mirror.seen).retain(|job, _| ours.contains(job));
    let Some(device) = jobs.node.device.as_ref().filter(|_| !ours.is_empty()) else { return };
    let Ok(known) = device.processes() else { return };
    for job in ours {
        update(jobs, job, &surrogates(&known, job));
    }
}

fn update(jobs: &Arc<Jobs>, job: u32, surrogates: &BTreeMap<i32, u32>) {
    let (Some(init), Some(device)) = (jobs.inits.get(job), &jobs.node.device) else { return };
    // Without an entry, an earlier daemon may have left proxies.
    let before = lock(&jobs.mirror.seen).get(&job).cloned();
    if surrogates.is_empty() && before.as_ref().is_some_and(BTreeMap::is_empty) {
        return;
    }
    let before = before.unwrap_or_default();
    // Orphans stay on a node after the surrogate of their tree has exited.
    let mut slots: BTreeSet<u32> = surrogates.values().chain(before.values()).copied().collect();
    let (mut asked, mut seen, mut all) =
        (BTreeSet::from([jobs.node.own()]), BTreeMap::new(), Vec::new());
    while !slots.is_empty() {
        let is_due = |slot: &u32| asked.insert(*slot) && jobs.cluster.is_up(*slot);
        let due: Vec<u32> = std::mem::take(&mut slots).into_iter().filter(is_due).collect();
        for (slot, reply) in jobs.cluster.call_each(&due, &DescribeProcesses { job }, QUERY_TIME) {
            // The processes of a slow node must not seem to have exited.
            let Ok(Description { processes, onward }) = reply else { return };
            seen.extend(processes.iter().map(|it| (it.identity.pid, slot)));
            all.extend(processes);
            slots.extend(onward);
        }
    }
    lock(&jobs.mirror.seen).insert(job, seen);
    let request = InitRequest::SetProxies { processes: to_proxy(&all, &before, surrogates) };
    if let Err(error) = init.call(&request, &[], jobs.node.time(QUERY_TIME)) {
        log::debug!("cannot update the proxies of job {job}: {error:#}");
    }
    for Described { identity, user_ns, system_ns } in all {
        // This fails for a process that has no task here yet.
        let _ = device.show_cpu_time(job, identity.pid, user_ns, system_ns);
    }
}

/// The processes that get a proxy. One that is seen for the first time has none yet, so that the
/// many short commands of a script cost nothing.
fn to_proxy(
    all: &[Described],
    seen_before: &BTreeMap<i32, u32>,
    surrogates: &BTreeMap<i32, u32>,
) -> Vec<Proxied> {
    let is_due =
        |it: &&Proxied| seen_before.contains_key(&it.pid) && !surrogates.contains_key(&it.pid);
    all.iter().map(|it| &it.identity).filter(is_due).cloned().collect()
}

/// Forwards a signal that a proxy has received. This does not block.
pub(super) fn forward(jobs: &Arc<Jobs>, process: ProcessId, signal: i32) {
    let mut signals = lock(&jobs.mirror.signals);
    if signals.len() == SIGNALS_MAX {
        log::warn!("dropped signal {signal} for {process}: too many signals are waiting");
        return;
    }
    signals.push_back(SignalProcess { process, signal });
    if signals.len() == 1 {
        let jobs = jobs.clone();
        tasks::spawn(move || send_queued(&jobs));
    }
}

fn send_queued(jobs: &Arc<Jobs>) {
    let mut next = lock(&jobs.mirror.signals).front().cloned();
    while let Some(request) = next {
        send(jobs, &request);
        let mut signals = lock(&jobs.mirror.signals);
        signals.pop_front();
        next = signals.front().cloned();
    }
}

/// Tries the node on which the process was last seen, and then each of the others. A request that
/// times out may have been carried out, so only `SIGKILL` is repeated after that.
fn send(jobs: &Arc<Jobs>, request: &SignalProcess) {
    let SignalProcess { process, signal } = *request;
    let (pid, began) = (process.pid.cast_signed(), Instant::now());
    let last = lock(&jobs.mirror.seen).get(&process.job).and_then(|seen| seen.get(&pid).copied());
    loop {
        let mut limit = MOVE_TIME;
        let mut slots = jobs.cluster.all_up();
        slots.sort_by_key(|slot| Some(*slot) != last);
        for slot in slots {
            match jobs.cluster.call(slot, request, QUERY_TIME) {
                Ok(true) => return,
                Ok(false) | Err(CallError::Down) => {}
                Err(CallError::TimedOut) if signal != libc::SIGKILL && Some(slot) == last => {
                    return log::warn!("signal {signal} for {process} may not have arrived");
                }
                Err(_) => limit = RESTART_TIME,
            }
        }
        if began.elapsed() > jobs.node.time(limit) {
            return log::info!("dropped signal {signal} for {process}: no node has that process");
        }
        std::thread::sleep(RETRY_PAUSE);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn surrogates_and_new_processes_get_no_proxy() {
        let described = |pid| Described {
            identity: Proxied { pid, uid: 1000, gid: 1000, name: "x".into(), command: "x".into() },
            user_ns: 0,
            system_ns: 0,
        };
        let (all, before) = ([7, 8, 9].map(described), BTreeMap::from([(7, 1), (8, 1), (10, 1)]));
        let proxies = to_proxy(&all, &before, &BTreeMap::from([(7, 1)]));
        assert_eq!(proxies.iter().map(|it| it.pid).collect::<Vec<_>>(), [8]);
    }
}
