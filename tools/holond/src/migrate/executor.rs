//! Carries out migrations, wherever in the cluster their processes run, and reports typed outcomes.
//!
//! Everything that decides to move a process goes through here: [`execute`] for one move,
//! [`execute_plan`] for a list of them, and [`attempt`] for a move that nobody waits for.
//! The node that runs the process does the work, in [`super::tree`].

use super::outcome::MoveError;
use super::requests::Migrate;
use super::{tree, Migrator};
use crate::cluster::nodes::load;
use crate::cluster::nodes::load::GetLoad;
use crate::cluster::Cluster;
use crate::rpc::{CallError, QUERY_TIME};
use holon_api::rows::Moved;
use holon_api::{ApiError, Code, ProcessId};
use sched_migrate::{Failure, Reasons};
use std::sync::mpsc::RecvTimeoutError;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How long the module may take for one attempt, and how long attempts are repeated, at
/// timescale 1. The module extends the first for the size of the tree, and while it advances.
pub(crate) const MOVE_TIME: Duration = Duration::from_secs(30);
/// How long the module may take to report the result of an attempt.
pub(super) const RESULT_TIME: Duration = MOVE_TIME.saturating_mul(2);
/// How long a whole move may take: its last attempt can start at the end of [`MOVE_TIME`].
pub(crate) const TOTAL_TIME: Duration = MOVE_TIME.saturating_add(RESULT_TIME);

/// A planned move of a process and its descendants.
#[derive(Clone, Debug)]
pub(crate) struct Move {
    /// The slot of the node that runs the process now.
    pub(crate) from: u32,
    /// What that node is asked to do.
    pub(crate) request: Migrate,
}

/// The result of a [`Move`].
#[derive(Clone, Debug)]
pub(crate) enum Outcome {
    /// The tree runs on the target.
    Moved(Moved),
    /// The process has exited. Its descendants are trees of their own now.
    Exited(ApiError),
    /// The move was refused or failed. If the error's code is [`Code::TimedOut`], the module may
    /// still complete it.
    Failed(MoveError),
}

impl From<Result<Moved, MoveError>> for Outcome {
    fn from(result: Result<Moved, MoveError>) -> Self {
        match result {
            Ok(moved) => Self::Moved(moved),
            Err(failed) if failed.error.code == Code::NotFound => Self::Exited(failed.error),
            Err(failed) => Self::Failed(failed),
        }
    }
}

/// What [`execute_plan`] reports about each move.
pub(crate) enum Progress {
    Starting,
    Finished(Outcome),
}

/// Carries out one move. It waits for `timeout`, which is given at timescale 1, and longer if that
/// may be due to the size of the tree.
pub(crate) fn execute(cluster: &Arc<Cluster>, planned: &Move, timeout: Duration) -> Outcome {
    execute_within(cluster, planned, timeout, timeout + load::time_for_tree(cluster))
}

/// Waits for at most `limit`. After each `period`, it checks that the daemon which has the request
/// is still running.
fn call(
    cluster: &Arc<Cluster>,
    Move { from, request }: &Move,
    period: Duration,
    limit: Duration,
) -> Result<Result<Moved, MoveError>, CallError> {
    let life = cluster.state().loads.get(from).map(|info| info.life);
    let is_running = || {
        let reply = cluster.call(*from, &GetLoad, 3 * QUERY_TIME);
        reply.is_ok_and(|info| life.is_none_or(|life| life == info.life))
    };
    let (replies, mut left) = (cluster.start_calls(&[*from], request, limit), limit);
    loop {
        match replies.recv_timeout(cluster.node.time(period.min(left))) {
            Ok((_, reply)) => return reply,
            Err(RecvTimeoutError::Timeout) if left > period && is_running() => left -= period,
            Err(RecvTimeoutError::Timeout) => return Err(CallError::TimedOut),
            Err(RecvTimeoutError::Disconnected) => {
                return Err(CallError::Busy("cannot create a thread".into()));
            }
        }
    }
}

fn execute_within(
    cluster: &Arc<Cluster>,
    planned: &Move,
    period: Duration,
    limit: Duration,
) -> Outcome {
    let reply = call(cluster, planned, period, limit);
    let result = reply.unwrap_or_else(|error| {
        let what = format!("cannot move {}", planned.request.process);
        Err(error.for_user(&what, &cluster.node.config.name(planned.from)).into())
    });
    result.into()
}

/// The result of [`attempt`].
pub(crate) enum Attempt {
    Moved(Moved),
    /// The state of the tree prevents a move.
    Blocked(Reasons),
    /// The target's CPU does not suit it.
    OtherCpu,
    Failed,
}

/// Tries once to move a tree that runs on this node. Unlike [`execute`], it fetches no descendant
/// from another node, waits for no obstacle to pass, and logs no event for a refusal.
pub(crate) fn attempt(
    migrator: &Arc<Migrator>,
    process: ProcessId,
    to: u32,
    requester: u32,
) -> Attempt {
    match tree::migrate_once(migrator, process, to, requester) {
        Some(Ok(moved)) => Attempt::Moved(moved),
        Some(Err(why)) if why.failure == Failure::Ineligible => Attempt::Blocked(why.reasons),
        Some(Err(why)) if matches!(why.failure, Failure::Cpu(_)) => Attempt::OtherCpu,
        Some(Err(_)) | None => Attempt::Failed,
    }
}

/// Carries out moves one after another, and returns whether all were started before the deadline.
///
/// Each move comes with a tag of the caller's choice, which is passed to `report`. An error from
/// `report` ends the plan.
pub(crate) fn execute_plan<T, E>(
    cluster: &Arc<Cluster>,
    moves: impl IntoIterator<Item = (T, Move)>,
    deadline: Instant,
    mut report: impl FnMut(&T, Progress) -> Result<(), E>,
) -> Result<bool, E> {
    for (tag, planned) in moves {
        if Instant::now() > deadline {
            return Ok(false);
        }
        report(&tag, Progress::Starting)?;
        let remaining =
            deadline.saturating_duration_since(Instant::now()) / cluster.node.config.timescale;
        let limit = remaining.min(TOTAL_TIME + load::time_for_tree(cluster));
        report(&tag, Progress::Finished(execute_within(cluster, &planned, TOTAL_TIME, limit)))?;
    }
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A node on which PID 1 moves, PID 2 has exited, and the target of any other is full.
    fn fixture() -> Arc<Cluster> {
        let cluster = crate::daemon::tests::daemon().cluster.clone();
        cluster.handlers.add(&Arc::new(()), |_, Migrate { process, .. }, _| {
            let error = |failure, code| MoveError::new(failure, ApiError::new(code, "", ""));
            let (from, to) = ("node1".into(), "node2".into());
            Ok(match process.pid {
                1 => Ok(Moved { process, from, to, freeze_us: 5, total_us: 9 }),
                2 => Err(error(Failure::Killed, Code::NotFound)),
                _ => Err(error(Failure::Full, Code::Refused)),
            })
        });
        cluster
    }

    fn planned(from: u32, pid: u32) -> Move {
        Move { from, request: Migrate { process: ProcessId { job: 3, pid }, to: 1, requester: 0 } }
    }

    #[test]
    fn outcomes_are_typed() {
        let cluster = fixture();
        let outcome = |from, pid| execute(&cluster, &planned(from, pid), TOTAL_TIME);
        assert!(matches!(outcome(0, 1), Outcome::Moved(it) if it.freeze_us == 5));
        assert!(matches!(outcome(0, 2), Outcome::Exited(_)));
        assert!(
            matches!(outcome(0, 3), Outcome::Failed(it) if it.failure() == Some(Failure::Full))
        );
        let Outcome::Failed(down) = outcome(2, 1) else { panic!("node3 is down") };
        assert_eq!(
            (&*down.error.what, &*down.error.why),
            ("cannot move 3.1", "node3: the node is down")
        );
    }

    #[test]
    fn a_large_move_is_awaited_unless_its_daemon_has_restarted() {
        let cluster = crate::daemon::tests::daemon().cluster.clone();
        // Each request for the load lets the move advance by one of its three steps.
        let (step, steps) = crossbeam_channel::unbounded();
        cluster.handlers.add(&Arc::new(step), |step, GetLoad, _| {
            step.send(()).expect("the move waits");
            Ok(load::NodeInfo { life: 7, ..Default::default() })
        });
        cluster.handlers.add(&Arc::new(steps.clone()), |steps, Migrate { process, .. }, _| {
            steps.iter().take(3).for_each(drop);
            let (from, to) = ("node1".into(), "node2".into());
            Ok(Ok(Moved { process, from, to, freeze_us: 5, total_us: 9 }))
        });
        let outcome = |life| {
            let info = load::NodeInfo { mem_total: 500 << 30, life, ..Default::default() };
            cluster.state().loads.insert(0, info);
            execute(&cluster, &planned(0, 1), Duration::from_millis(10))
        };
        assert!(matches!(outcome(7), Outcome::Moved(_)));
        // On a busy host, further requests are made while the reply is on its way.
        steps.try_iter().for_each(drop);
        assert!(matches!(outcome(6), Outcome::Failed(it) if it.error.code == Code::TimedOut));
    }

    #[test]
    fn a_plan_survives_refusals_and_ends_at_its_deadline_or_on_request() {
        let cluster = fixture();
        let run = |deadline, stop_at| {
            let mut steps = Vec::new();
            let moves = [3, 2, 1].map(|pid| (pid, planned(0, pid)));
            let result = execute_plan(&cluster, moves, deadline, |pid, progress| {
                steps.push((*pid, matches!(progress, Progress::Finished(_))));
                if *pid == stop_at {
                    Err(())
                } else {
                    Ok(())
                }
            });
            (result, steps)
        };
        let (past, future) = (Instant::now() - Duration::from_secs(1), Instant::now() + TOTAL_TIME);
        let all = [(3, false), (3, true), (2, false), (2, true), (1, false), (1, true)];
        assert_eq!(run(future, 0), (Ok(true), all.to_vec()));
        assert_eq!(run(future, 2), (Err(()), all[..3].to_vec()));
        assert_eq!(run(past, 0), (Ok(false), Vec::new()));
    }
}
