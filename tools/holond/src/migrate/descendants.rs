//! Handles descendants that run on other nodes. Before their tree can move, they are moved back to
//! it or their exit is awaited.

use super::executor::{self, Move, Outcome, MOVE_TIME};
use super::outcome::{Inspection, MoveError};
use super::requests::{Explain, Migrate};
use super::tree::AGAIN_TIME;
use crate::cluster::Cluster;
use crate::host::proc_status;
use crate::kernel::Device;
use crate::rpc::QUERY_TIME;
use holon_api::rows::Reason;
use holon_api::{ApiError, Code, ProcessId};
use holon_uapi::proc::{ProcInfo, PSTATE_PLACED, ROLE_SURROGATE};
use sched_migrate::eligible::{self, Reasons};
use sched_migrate::Failure;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How often moving a descendant back may fail before the error is reported.
const FETCHES_MAX: u32 = 5;
/// The longest pause between attempts. It is below the 2 s for which a refused move suspends exec
/// placement for the job.
const PAUSE_MAX: Duration = Duration::from_millis(800);
/// The timeout for inspecting a descendant: half of a drain's timeout for the whole `explain`.
const EXPLAIN_TIME: Duration = Duration::from_millis(1000);
/// The greatest depth that a movable tree can have.
const DEPTH_MAX: usize = 1024;

/// A descendant that runs on another node and has its surrogate here.
struct Absent {
    process: ProcessId,
    slot: u32,
    /// It was started by exec placement, and so is expected to exit soon.
    is_placed: bool,
}

impl Absent {
    fn of(cluster: &Cluster, known: &ProcInfo) -> Option<Self> {
        (known.role == ROLE_SURROGATE && known.slot != cluster.node.own()).then(|| Self {
            process: ProcessId { job: known.job, pid: known.pid.unsigned_abs() },
            slot: known.slot,
            is_placed: known.state & PSTATE_PLACED != 0,
        })
    }

    /// Asks its node what blocks it. If that node does not reply, the migration reports the error.
    fn inspect(&self, cluster: &Arc<Cluster>, requester: u32, time: Duration) -> Inspection {
        cluster
            .call(self.slot, &Explain { process: self.process, requester }, time)
            .unwrap_or_default()
    }

    fn told(&self, cluster: &Cluster, why: &str) -> String {
        let there = cluster.node.config.name(self.slot);
        format!("Descendant {} cannot return from {there}: {why}", self.process.pid)
    }
}

/// Whether all of these blockers clear by themselves.
fn are_transient(reasons: Reasons) -> bool {
    use eligible::Reason::{BeingMoved, Exiting, Vfork};
    reasons.iter().all(|reason| matches!(reason, BeingMoved | Exiting | Vfork))
}

/// The blockers of the first remote descendant that a move could neither fetch nor wait for.
pub(super) fn reasons(
    cluster: &Arc<Cluster>,
    device: &Device,
    head: ProcessId,
    requester: u32,
) -> (Reasons, Vec<Reason>) {
    let (Ok(top), Ok(all)) = (device.process(head), device.processes()) else {
        return Default::default();
    };
    let end = Instant::now() + cluster.node.time(EXPLAIN_TIME / 2);
    let kept = |absent: Absent| {
        let inspection = absent.inspect(cluster, requester, EXPLAIN_TIME);
        let named = |it: &Reason| Reason { text: absent.told(cluster, &it.text), ..it.clone() };
        let rows = inspection.explanation.reasons.iter().map(named).collect();
        (!are_transient(inspection.reasons())).then_some((inspection.reasons(), rows))
    };
    all.iter()
        .filter(|it| it.job == head.job && it.role == ROLE_SURROGATE)
        .filter(|it| is_below(it.host_pid, top.host_pid))
        .filter_map(|it| Absent::of(cluster, it).filter(|it| !it.is_placed))
        .enumerate()
        .take_while(|(i, _)| *i == 0 || Instant::now() < end)
        .find_map(|(_, absent)| kept(absent))
        .unwrap_or_default()
}

fn is_below(pid: i32, top: i32) -> bool {
    let parent = |pid: &i32| Some(proc_status::read(*pid).ok()?.ppid);
    std::iter::successors(parent(&pid), parent).take(DEPTH_MAX).any(|above| above == top)
}

/// The retry state of one migration that is collecting its remote descendants, one at a time.
#[derive(Default)]
pub(super) struct Collector {
    /// The descendant that is being fetched.
    pid: u32,
    pauses: u32,
    failures: u32,
    /// Why it could not be moved back.
    kept: Option<ApiError>,
}

impl Collector {
    /// Tries to move a descendant back. Returns the pause before the next attempt at the tree, or
    /// `None` to give up.
    pub(super) fn fetch(
        &mut self,
        cluster: &Arc<Cluster>,
        device: &Device,
        process: ProcessId,
        requester: u32,
    ) -> Option<Duration> {
        if self.pid != process.pid {
            *self = Self { pid: process.pid, ..Self::default() };
        }
        let absent = device.process(process).ok().and_then(|known| Absent::of(cluster, &known));
        // It is already moving, or the attempts are used up and only its exit can help.
        let Some(absent) = absent.filter(|_| self.failures < FETCHES_MAX) else {
            return Some(self.pause());
        };
        // Inspect it first, because each refused move would log events.
        let inspection = absent.inspect(cluster, requester, QUERY_TIME);
        let reasons = inspection.reasons();
        let refusal: MoveError = if reasons.is_empty() {
            let request = Migrate { process, to: cluster.node.own(), requester };
            match executor::execute(cluster, &Move { from: absent.slot, request }, MOVE_TIME) {
                Outcome::Moved(_) => {
                    *self = Self::default();
                    return Some(Duration::ZERO);
                }
                // Its surrogate is about to exit too.
                Outcome::Exited(_) => return Some(self.pause()),
                Outcome::Failed(refusal) => refusal,
            }
        } else {
            ApiError::new(Code::Refused, "", inspection.summary())
                .fix(format!("see `clusterctl explain {process}`"))
                .into()
        };
        let (failure, error) = (refusal.failure(), refusal.error);

        // A set-ID program is placed too, on the home, but may run indefinitely.
        let will_end = absent.is_placed && failure != Some(Failure::Rights);
        self.kept = Some(ApiError { why: absent.told(cluster, &error.why), ..error });
        if !reasons.is_empty() && (will_end || are_transient(reasons)) {
            return Some(self.pause());
        }
        self.failed(will_end)
    }

    fn failed(&mut self, will_end: bool) -> Option<Duration> {
        self.failures += 1;
        (will_end || self.failures < FETCHES_MAX).then(|| self.pause())
    }

    fn pause(&mut self) -> Duration {
        let pause = AGAIN_TIME.saturating_mul(2u32.saturating_pow(self.pauses));
        self.pauses += 1;
        pause.min(PAUSE_MAX)
    }

    /// Why the descendant `pid` could not be moved back, if its node has reported a reason.
    pub(super) fn kept(self, pid: u32) -> Option<ApiError> {
        self.kept.filter(|_| self.pid == pid)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_cant_come_is_given_up_after_a_few_tries() {
        let mut gathering = Collector::default();
        let pauses = std::iter::from_fn(|| gathering.failed(false)).take(100);
        assert_eq!(pauses.map(|it| it.as_millis()).collect::<Vec<_>>(), [50, 100, 200, 400]);
    }

    #[test]
    fn a_placed_program_is_waited_for() {
        let mut gathering = Collector::default();
        assert_eq!(std::iter::from_fn(|| gathering.failed(true)).nth(99), Some(PAUSE_MAX));
    }

    #[test]
    fn a_socket_does_not_pass() {
        use eligible::Reason::{BeingMoved, Socket};
        assert!(are_transient(Reasons::from_iter([BeingMoved])));
        assert!(!are_transient(Reasons::from_iter([BeingMoved, Socket])));
    }

    #[test]
    fn descendants_are_told_from_others() {
        let (own, parent) = (nix::unistd::getpid().as_raw(), nix::unistd::getppid().as_raw());
        assert!(is_below(own, parent) && !is_below(parent, own) && !is_below(own, own));
    }
}
