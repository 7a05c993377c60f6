//! The results of inspections, and of the steps of a dump or restore.

use kapi::Errno;
use sched_migrate::{
    eligible::{Blocker, Blockers, Fact, Object, Reasons},
    Failure, Step,
};

/// Everything that prevents one process from moving.
#[derive(Clone, Copy, Default)]
pub(crate) struct Obstacles {
    pub(crate) reasons: Reasons,
    pub(crate) blockers: Blockers,
    /// The descendant that it concerns, by its PID in the caller's namespace; else 0.
    pub(crate) culprit: i32,
}

impl Obstacles {
    /// A single fact about a process as a whole.
    pub(crate) fn of(fact: Fact, culprit: i32) -> Self {
        let mut obstacles = Self { culprit, ..Self::default() };
        obstacles.add(fact.about(Object::Process));
        obstacles
    }

    pub(crate) fn add(&mut self, blocker: Blocker) {
        self.reasons.add(blocker.fact.reason());
        self.blockers.add(blocker);
    }
}

/// Why a process cannot be dumped.
#[derive(Clone, Copy)]
pub(crate) enum DumpError {
    /// The inspection has not seen this blocker, because it has arisen since then. For the number,
    /// see [`Obstacles::culprit`].
    Blocked(Blocker, i32),
    Failed(Errno),
}

pub(crate) type DumpResult<T = ()> = Result<T, DumpError>;

impl<T: Into<Errno>> From<T> for DumpError {
    fn from(error: T) -> Self {
        Self::Failed(error.into())
    }
}

impl DumpError {
    /// Attributes a blocker to a process of the tree.
    pub(crate) fn with_culprit(self, culprit: i32) -> Self {
        match self {
            Self::Blocked(blocker, _) => Self::Blocked(blocker, culprit),
            Self::Failed(_) => self,
        }
    }

    /// The error for a caller that cannot report a blocker.
    pub(crate) fn errno(self) -> Errno {
        match self {
            Self::Blocked(..) => Errno::EOPNOTSUPP,
            Self::Failed(errno) => errno,
        }
    }
}

/// The result of a dump or restore step that has succeeded.
pub(crate) enum StepResult {
    /// The tree is frozen and dumped, and the freeze image can carry all changes.
    Frozen,
    /// The tree is frozen, but has changed too much since its manifests.
    Incompatible,
    /// All restore helpers wait for the freeze image.
    Restored,
    /// The freeze image is applied. This many bytes of memory are still on the source.
    Applied(u64),
}

/// Converts an error on the source into the failure of the migration.
pub(crate) fn dump_failure(errno: Errno) -> Failure {
    match errno {
        Errno::ESRCH => Failure::Killed,
        Errno::ENOMEM => Failure::NoMemory,
        _ => Failure::Capture { errno: u16::try_from(-errno.code()).unwrap_or(0) },
    }
}

/// Converts an error of the restore helper into the failure that is sent to the source.
pub(crate) fn restore_failure(step: Step, errno: Errno) -> Failure {
    Failure::Helper { step, errno: u16::try_from(-errno.code()).unwrap_or(u16::MAX) }
}
