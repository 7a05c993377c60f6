//! Chooses the process trees to migrate so that the given processes reach their home, and starts
//! these migrations.

use kapi::{alloc::collected, task::Task, Result};
use netproto::{GlobalPid, JobId, Slot};
use sched_migrate::{eligible::Reason, Failure};

use super::ReturnReason;
use crate::proc::{
    dump::outgoing::is_moving,
    migrate::{
        companions,
        start::{start_if_movable, Blocked},
    },
    runtime::Runtime,
    types::cause::Cause,
};

/// The result of an attempt to start a migration home.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Outcome {
    Started,
    /// The blockers may clear by themselves.
    Retry,
    /// The same, but they may also be waiting for the caller, or for memory.
    Stalled,
    /// A descendant runs on another node. The descendants on this node need not wait for it.
    Scattered,
    Refused,
}

impl Outcome {
    fn may_clear(self) -> bool {
        matches!(self, Self::Retry | Self::Stalled)
    }
}

impl From<&Blocked> for Outcome {
    fn from(blocked: &Blocked) -> Self {
        use Reason::{BeingMoved, DescendantAway, Exiting, Uninterruptible, Vfork};
        let reasons = blocked.obstacles.reasons;
        let passes = |reason| matches!(reason, BeingMoved | Exiting | Uninterruptible | Vfork);
        match blocked.failure {
            Failure::Ineligible if reasons.iter().all(passes) => match reasons.contains(Vfork) {
                true => Self::Stalled,
                false => Self::Retry,
            },
            Failure::Ineligible if reasons.contains(DescendantAway) => Self::Scattered,
            Failure::NoMemory => Self::Stalled,
            failure if failure.passes() => Self::Retry,
            _ => Self::Refused,
        }
    }
}

/// One attempt to start migrations. The caller holds the job's `JobGuard`.
pub(super) struct Start<'a> {
    pub(super) proc: &'static Runtime,
    pub(super) job: JobId,
    pub(super) reason: &'a dyn ReturnReason,
    pub(super) until_ns: u64,
    /// An earlier attempt has reported the migration.
    pub(super) is_reported: bool,
}

impl Start<'_> {
    /// Starts the migrations, and returns the outcome of the last. Ancestors come first, because a
    /// tree moves as a whole, and cannot move once a descendant has left.
    pub(super) fn all(&self, tasks: &[Task]) -> Result<Outcome> {
        let depth = |task: &Task| tasks.iter().filter(|other| task.is_in_tree_of(other)).count();
        let mut order = collected(tasks.iter().map(|task| Ok((depth(task), task))))?;
        netproto::sort::by_key(&mut order, |(depth, _)| *depth);
        let mut outcome = Outcome::Refused;
        for (_, task) in order {
            outcome = self.one(task);
            if outcome.may_clear() {
                break;
            }
        }
        Ok(outcome)
    }

    /// Starts the migration of one task, with as many ancestors as share its memory.
    fn one(&self, task: &Task) -> Outcome {
        let Some((process, home)) = self.find(task) else { return Outcome::Refused };
        if is_moving(&self.proc.tables.lock(), process) {
            return Outcome::Started;
        }
        if self.start_whole_tree(task) {
            self.reason.report(process, true);
            return Outcome::Started;
        }
        let (mut root, mut at) = (process, task.clone());
        let blocked = loop {
            let to = (home, Cause::Homeward);
            let Err(blocked) = start_if_movable(self.proc, root, to, self.until_ns) else {
                if !self.is_reported {
                    self.reason.report(process, true);
                }
                return Outcome::Started;
            };
            let shares = blocked.obstacles.reasons.contains(Reason::SharedMapping);
            let parent = at.parent().ok().filter(|_| shares);
            let Some(above) = parent.and_then(|it| Some((self.find(&it)?.0, it))) else {
                break blocked;
            };
            (root, at) = above;
        };
        log::debug!("{root}: can't go home: {:?} {}", blocked.failure, blocked.obstacles.reasons);
        let outcome = Outcome::from(&blocked);
        if !outcome.may_clear() && !self.reason.is_patient() {
            self.reason.report(process, false);
        }
        outcome
    }

    /// In a balanced job, a process takes its ancestors and companions along if it can. They could
    /// not follow it later, because a tree with a descendant on another node cannot move.
    #[inline(never)]
    fn start_whole_tree(&self, task: &Task) -> bool {
        if !self.proc.tables.lock().jobs.get(self.job).is_ok_and(|job| job.balance) {
            return false;
        }
        let head = companions::head(self.proc, self.job, task).ok();
        let other = head.filter(|it| it.identity() != task.identity());
        other.and_then(|it| self.find(&it)).is_some_and(|(root, home)| {
            start_if_movable(self.proc, root, (home, Cause::Homeward), self.until_ns).is_ok()
        })
    }

    /// The ID of a task and its job's home. `None` for the job's init and for tasks outside the
    /// job.
    fn find(&self, task: &Task) -> Option<(GlobalPid, Slot)> {
        let tables = self.proc.tables.lock();
        let job = tables.jobs.get(self.job).ok()?;
        let pid = u32::try_from(task.pid_in(&job.ns)).ok().filter(|pid| *pid > 1)?;
        Some((GlobalPid::new(self.job.0, pid), job.home))
    }
}
