//! Forwards the signals that proxies receive to the nodes on which their processes run.
//!
//! A request that gets no reply may still be carried out, for example by a daemon that was only
//! slow. The process is therefore first located with a request that can be repeated freely, and the
//! signal goes only to the node that has it.

use crate::host::tasks;
use crate::init::proto::{InitReply, InitRequest};
use crate::job::{inventory, Jobs};
use crate::rpc::{request, CallError, QUERY_TIME};
use holon_api::{ApiError, Code, ProcessId};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The most signals of one job that wait to be forwarded.
const SIGNALS_MAX: usize = 4096;
/// How long a process that no node has is looked for, since it may be in the middle of a move.
const MOVE_TIME: Duration = Duration::from_millis(500);
/// How long a process is looked for while the daemon of some node cannot be reached.
const RESTART_TIME: Duration = Duration::from_secs(15);
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// Asks whether a process runs on the receiver.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct HasProcess {
    process: ProcessId,
}
request!(HasProcess => bool);

/// Signals a process if it runs on the receiver, and replies whether it does. The home's kernel has
/// checked the sender's permission.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct SignalProcess {
    process: ProcessId,
    signal: i32,
}
request!(SignalProcess => bool);

/// By job, the signals that wait to be forwarded in order. Each queue has a thread, which is
/// sending its first signal, so one job never waits for another.
#[derive(Default)]
pub(super) struct Queues(Mutex<BTreeMap<u32, VecDeque<SignalProcess>>>);

/// Adds the handlers of this file.
pub(super) fn register(jobs: &Arc<Jobs>) {
    let handlers = &jobs.cluster.handlers;
    handlers.add(jobs, |jobs, HasProcess { process }, _| Ok(is_here(jobs, process)));
    handlers.add(jobs, |jobs, SignalProcess { process, signal }, _| {
        let init = jobs.inits.get(process.job).filter(|_| is_here(jobs, process));
        let Some(init) = init else { return Ok(false) };
        let request = InitRequest::Signal { pid: process.pid.cast_signed(), signal };
        match init.call(&request, &[], jobs.node.time(QUERY_TIME)) {
            Ok(reply) => Ok(matches!(reply, InitReply::Done { .. })),
            Err(error) => Err(ApiError::new(Code::Failure, "cannot send a signal", error)),
        }
    });
}

fn is_here(jobs: &Jobs, process: ProcessId) -> bool {
    inventory::numbered_rows(jobs).values().any(|row| row.id == process)
}

/// Forwards a signal that a proxy has received. This does not wait for other nodes.
pub(in crate::job) fn forward(jobs: &Arc<Jobs>, process: ProcessId, signal: i32) {
    let (job, mut queues) = (process.job, jobs.mirror.signals.0.lock());
    let queue = queues.entry(job).or_default();
    if queue.len() == SIGNALS_MAX {
        return log::warn!("dropped signal {signal} for {process}: too many signals are waiting");
    }
    queue.push_back(SignalProcess { process, signal });
    if queue.len() > 1 {
        return;
    }
    drop(queues);
    let sender = jobs.clone();
    if !tasks::spawn(move || send_queued(&sender, job)) {
        // A queue without a thread would hold back all later signals.
        jobs.mirror.signals.0.lock().remove(&job);
    }
}

fn send_queued(jobs: &Jobs, job: u32) {
    let mut queues = jobs.mirror.signals.0.lock();
    while let Some(request) = queues.get(&job).and_then(VecDeque::front).cloned() {
        drop(queues);
        send(jobs, &request);
        queues = jobs.mirror.signals.0.lock();
        queues.get_mut(&job).and_then(VecDeque::pop_front);
    }
    queues.remove(&job);
}

/// Where a process runs.
enum Location {
    At(u32),
    /// No node has it: it has exited, or is in the middle of a move.
    Nowhere,
    /// No node that has replied has it.
    Unknown,
}

/// Asks the node on which the process was last seen, and then all nodes at once.
fn locate(jobs: &Jobs, process: ProcessId) -> Location {
    let (request, pid) = (HasProcess { process }, process.pid.cast_signed());
    let last = jobs.mirror.seen.lock().get(&process.job).and_then(|seen| seen.get(&pid).copied());
    let has_it = |slot: &u32| jobs.cluster.call(*slot, &request, QUERY_TIME) == Ok(true);
    if let Some(slot) = last.filter(has_it) {
        return Location::At(slot);
    }
    let mut location = Location::Nowhere;
    for (slot, reply) in jobs.cluster.start_calls(&jobs.cluster.all_up(), &request, QUERY_TIME) {
        match reply {
            Ok(true) => return Location::At(slot),
            Ok(false) | Err(CallError::Down) => {}
            Err(_) => location = Location::Unknown,
        }
    }
    location
}

/// Delivers a signal at most once. Only `SIGKILL` is sent again after a request that may have been
/// carried out.
fn send(jobs: &Jobs, request: &SignalProcess) {
    let SignalProcess { process, signal } = *request;
    let search_end = Instant::now() + jobs.node.time(RESTART_TIME);
    // A slow search must not use up the time that a moving process has to reappear.
    let mut missing_end = None;
    loop {
        let is_missing = match locate(jobs, process) {
            Location::At(slot) => match jobs.cluster.call(slot, request, QUERY_TIME) {
                Ok(true) => return,
                Ok(false) => true,
                Err(CallError::Busy(_)) => false,
                Err(_) if signal == libc::SIGKILL => false,
                Err(error) => {
                    let node = jobs.node.config.name(slot);
                    log::warn!("signal {signal} for {process} may be lost: {node}: {error}");
                    return;
                }
            },
            Location::Nowhere => true,
            Location::Unknown => false,
        };
        let now = Instant::now();
        let end = match is_missing {
            true => *missing_end.get_or_insert(now + jobs.node.time(MOVE_TIME)),
            false => search_end,
        };
        if now > end {
            return log::info!("dropped signal {signal} for {process}: no node has that process");
        }
        std::thread::sleep(RETRY_PAUSE);
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::home_with_peers;
    use super::*;
    use crate::rpc::ACTION_TIME;
    use crossbeam_channel::{unbounded, Receiver};
    use serde_json::json;

    /// A home whose processes all run in slot 2, while the daemon in slot 1 does not respond. The
    /// receiver gets the target and content of each signal request, which `reply` then answers.
    fn home(
        reply: impl Fn(&SignalProcess) -> Result<bool, CallError> + Send + Sync + 'static,
    ) -> (Arc<Jobs>, Receiver<(u32, u32, i32)>) {
        let (sender, sent) = unbounded();
        let jobs = home_with_peers(3, move |slot, name, body| {
            let answer = if name == "SignalProcess" {
                let request: SignalProcess = serde_json::from_str(body).expect("a request");
                sender.send((slot, request.process.job, request.signal)).expect("a receiver");
                reply(&request)?
            } else {
                true
            };
            (slot == 2).then(|| json!(answer)).ok_or(CallError::TimedOut)
        });
        (jobs, sent)
    }

    fn process_of(job: u32) -> ProcessId {
        ProcessId { job, pid: 4_000_000 }
    }

    #[test]
    fn a_signal_that_may_have_arrived_is_not_repeated() {
        let slow_init = ApiError::new(Code::Failure, "cannot send a signal", "timed out");
        for error in [CallError::TimedOut, CallError::Refused(slow_init)] {
            let (jobs, sent) = home(move |_| Err(error.clone()));
            send(&jobs, &SignalProcess { process: process_of(7), signal: libc::SIGUSR1 });
            assert_eq!(sent.try_iter().collect::<Vec<_>>(), [(2, 7, libc::SIGUSR1)]);
        }
    }

    #[test]
    fn sigkill_is_repeated_until_it_arrives() {
        let replies = Mutex::new(vec![Ok(true), Err(CallError::TimedOut)]);
        let (jobs, sent) = home(move |_| replies.lock().pop().expect("only two requests"));
        send(&jobs, &SignalProcess { process: process_of(7), signal: libc::SIGKILL });
        assert_eq!(sent.try_iter().collect::<Vec<_>>(), [(2, 7, libc::SIGKILL); 2]);
    }

    #[test]
    fn a_process_that_left_during_a_slow_request_is_looked_for_again() {
        let replies = Mutex::new(vec![true, false]);
        let timescale = crate::daemon::tests::daemon_of(3).jobs.node.config.timescale;
        let (jobs, sent) = home(move |_| {
            let has_it = replies.lock().pop().expect("only two requests");
            if !has_it {
                std::thread::sleep(MOVE_TIME * timescale + RETRY_PAUSE);
            }
            Ok(has_it)
        });
        send(&jobs, &SignalProcess { process: process_of(7), signal: libc::SIGTERM });
        assert_eq!(sent.try_iter().count(), 2);
    }

    #[test]
    fn a_signal_waits_only_for_those_of_its_own_job() {
        let (release, released) = unbounded();
        let (jobs, sent) =
            home(move |request| Ok(request.signal != libc::SIGHUP || released.recv() == Ok(())));
        forward(&jobs, process_of(7), libc::SIGHUP);
        assert_eq!(sent.recv_timeout(ACTION_TIME), Ok((2, 7, libc::SIGHUP)));
        forward(&jobs, process_of(7), libc::SIGINT);
        forward(&jobs, process_of(8), libc::SIGTERM);
        assert_eq!(sent.recv_timeout(ACTION_TIME), Ok((2, 8, libc::SIGTERM)));
        release.send(()).expect("the first request waits");
        assert_eq!(sent.recv_timeout(ACTION_TIME), Ok((2, 7, libc::SIGINT)));
    }
}
