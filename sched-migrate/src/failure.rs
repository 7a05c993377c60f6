//! Why a migration failed.

mod errno;

use errno::Named;
use netproto::cpu::Misfit;

/// The step of a restore in which the target failed. The numbers are sent between nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Step {
    /// Any other step, or one whose number is unknown.
    Other,
    /// Creating the restore helper with the process's PID.
    Fork,
    /// Reading the manifest.
    Manifest,
    /// Setting user and group IDs, capabilities and resource limits.
    Creds,
    /// Reopening the files.
    Files,
    /// Changing to the working directory.
    Cwd,
    /// Executing the image, or the program of a placed exec.
    Exec,
    /// Recreating the mappings.
    Layout,
    /// Inserting the placeholders for pages that are still on the source.
    Places,
    /// Running the restorer's system calls.
    Restorer,
    /// Waiting for the commit.
    Park,
    /// Applying the state that was captured in the freeze.
    Apply,
}

impl Step {
    /// All steps.
    pub const ALL: [Self; 12] = [
        Self::Other,
        Self::Fork,
        Self::Manifest,
        Self::Creds,
        Self::Files,
        Self::Cwd,
        Self::Exec,
        Self::Layout,
        Self::Places,
        Self::Restorer,
        Self::Park,
        Self::Apply,
    ];

    /// The number on the wire.
    pub const fn number(self) -> u16 {
        match self {
            Self::Other => 0,
            Self::Fork => 1,
            Self::Manifest => 2,
            Self::Creds => 3,
            Self::Files => 4,
            Self::Cwd => 5,
            Self::Exec => 6,
            Self::Layout => 7,
            Self::Places => 8,
            Self::Restorer => 9,
            Self::Park => 10,
            Self::Apply => 11,
        }
    }

    /// The step with this number; [`Step::Other`] for one that is not known here.
    pub fn from_number(number: u16) -> Self {
        Self::ALL.into_iter().find(|step| step.number() == number).unwrap_or(Self::Other)
    }

    /// The step in words, to follow "while".
    pub const fn activity(self) -> &'static str {
        match self {
            Self::Other => "restoring the process",
            Self::Fork => "creating the process",
            Self::Manifest => "reading the process image",
            Self::Creds => "setting the credentials and resource limits",
            Self::Files => "reopening the files",
            Self::Cwd => "entering the working directory",
            Self::Exec => "executing the program",
            Self::Layout => "recreating the memory mappings",
            Self::Places => "preparing to fetch the memory",
            Self::Restorer => "restoring the threads and process attributes",
            Self::Park => "waiting for the commit",
            Self::Apply => "applying the state captured in the freeze",
        }
    }
}

/// Why a process was not moved. Unless the variant says otherwise, it keeps running where it was.
///
/// Nodes, events and ioctls carry only its number. The daemon that reports it to the user takes the
/// name and the text from here.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Failure {
    /// The target is down, or went down during the move.
    #[error("the target is down")]
    TargetDown,
    /// Admission control refused it: too little memory, or the limit on guest processes.
    #[error("the target does not have enough free memory for the process tree")]
    Full,
    /// The target is cordoned.
    #[error("the target is cordoned or takes no guests")]
    Cordoned,
    /// The versions of the two modules do not work together.
    #[error("the target runs an incompatible version of the Holon module")]
    Version,
    /// The target runs a different kernel release.
    #[error("the target runs a different kernel release")]
    Kernel,
    /// Another migration of the process is in progress on the target.
    #[error("the target is still handling an earlier move of the process")]
    Busy,
    /// The target took too long.
    #[error("the target did not reply in time")]
    Timeout,
    /// The target could not restore the process.
    #[error("the target failed while {}{}{}", step.activity(), Named(*errno), hint(*errno))]
    Helper {
        /// The step that failed.
        step: Step,
        /// The error number, or 0 if the restore helper died without reporting one.
        errno: u16,
    },
    /// The process exited or was killed.
    #[error("the process has exited")]
    Killed,
    /// The node that holds the process's directory entry is down, so the process was killed.
    #[error("the process was killed because the node it started on was lost")]
    OriginDown,
    /// The move was cancelled.
    #[error("the move was cancelled")]
    Aborted,
    /// A memory allocation failed on either node.
    #[error("the source or the target ran out of memory during the move")]
    NoMemory,
    /// The image could not be encoded, or the target could not decode it.
    #[error("the process image is invalid")]
    BadImage,
    /// The target has no record of the attempt.
    #[error("the target has no record of the move")]
    Unknown,
    /// The source's node or epoch does not match the directory.
    #[error("another node has already taken over the process")]
    Stale,
    /// The source could not capture the process.
    #[error("the source failed while capturing the state of the process{}", Named(*errno))]
    Capture {
        /// The error number, or 0 if there is none.
        errno: u16,
    },
    /// The process has state that cannot move: see [`crate::eligible`].
    #[error("the process cannot move in its current state")]
    Ineligible,
    /// The target's CPUs do not fit the process's state.
    #[error(
        "the target's CPUs have different features, or it lacks a CPU the process is bound to"
    )]
    Processor,
    /// The same, with the features that are the cause. It has the same name.
    #[error("{0}")]
    Cpu(Misfit),
    /// The target has no connection to the process's origin.
    #[error("the target cannot reach the node that the process started on")]
    OriginUnreachable,
    /// The memory left on the source of the previous move was not fetched in time.
    #[error("the process is still fetching its memory after the previous move")]
    Fetching,
    /// A thread did not stop in time, usually because it is in uninterruptible sleep.
    #[error("the process could not be frozen in time")]
    NotStopped,
    /// The process has privileges that its surrogate lacks, and only an exec may grant them.
    #[error("the process has privileges that its surrogate on the original node does not have")]
    Rights,
    /// Another task can control the surrogate.
    #[error("the process's surrogate on the original node is being traced")]
    Traced,
    /// Not started: another move of the process is in progress.
    #[error("the process is already being moved")]
    BeingMoved,
    /// Not started: the process is on the target.
    #[error("the process is already on that node")]
    SameNode,
    /// Not started: the process does not run on the node that received the request.
    #[error("the process has moved to another node in the meantime")]
    NotHere,
    /// Not started: the source has reached its limit of concurrent moves.
    #[error("too many moves off the source node are in progress")]
    TooMany,
    /// Not started: an inspection holds references to the files, which hides who shares them.
    #[error("another request is still inspecting the job's open files")]
    BeingLookedAt,
    /// Each preparation was outdated by the freeze, and preparing it frozen took too long.
    #[error("the process changes too fast to copy while it runs, and a frozen copy timed out")]
    ChangesTooFast,
    /// It received `SIGSTOP` while it was returning to its origin.
    #[error("it received SIGSTOP during the move; continue it and move it again")]
    Stopped,
    /// The target has reached its limit on pages that are on other nodes.
    #[error("the process tree would exceed the target's sysctl holon.postcopy.pool_max_mb")]
    PoolFull,
}

/// The usual cause of an error that an ordinary process can meet in a restore.
const fn hint(errno: u16) -> &'static str {
    match errno {
        errno::ENOENT | errno::ELOOP | errno::ESTALE => {
            ", a file that the process uses was removed or replaced"
        }
        errno::ENOMEM => ", not enough memory",
        errno::EACCES => ", the process may not reopen a file that it uses",
        errno::EPERM => ", the target did not permit one of the process's settings",
        errno::EAGAIN => {
            ", the user's limit on processes is reached there, or another process has locked one \
            of its files"
        }
        errno::ENFILE | errno::EMFILE => ", too many files are open there",
        errno::EEXIST => ", one of the tree's PIDs is in use there",
        errno::EADDRINUSE => ", a port or socket name of the job is in use there",
        errno::ETIME => ", the job's clock there is more than a second behind",
        _ => "",
    }
}

const HELPER_BIT: u16 = 0x8000;
const CAPTURE_BIT: u16 = 0x4000;
const CPU_BIT: u16 = 0x2000;
const ERRNO_MASK: u16 = 0x01ff;
const STEP_SHIFT: u32 = 9;
const STEP_MASK: u16 = 0x1f;

impl Failure {
    /// The text without the details of a particular step or error, for the reference.
    pub fn summary(self) -> impl core::fmt::Display {
        match self {
            Self::Helper { .. } => Self::Helper { step: Step::Other, errno: 0 },
            Self::Capture { .. } => Self::Capture { errno: 0 },
            Self::Cpu(_) => Self::Processor,
            other => other,
        }
    }

    /// Whether the cause ends without any action of the process, and is not a lack of memory or the
    /// loss of a node. A process that needs the move can therefore wait for another attempt.
    pub const fn passes(self) -> bool {
        matches!(
            self,
            Self::Busy
                | Self::Timeout
                | Self::Aborted
                | Self::Unknown
                | Self::Fetching
                | Self::NotStopped
                | Self::Traced
                | Self::BeingMoved
                | Self::TooMany
                | Self::BeingLookedAt
                | Self::ChangesTooFast
                | Self::Stopped
                // The target's daemon, which provides the restore helper, is not running.
                | Self::Helper { step: Step::Fork, errno: errno::ENOENT }
        )
    }

    /// Whether the target may have failed only because the process changed after its manifest was
    /// taken.
    pub(crate) const fn may_be_outdated(self) -> bool {
        use errno::{EACCES, EFAULT, EINVAL, ELOOP, ENOENT, ENOTDIR, ESTALE};
        matches!(
            self,
            Self::Helper {
                step: Step::Fork | Step::Files | Step::Cwd | Step::Exec | Step::Layout,
                errno: ENOENT | EACCES | EFAULT | ENOTDIR | EINVAL | ELOOP | ESTALE,
            }
        )
    }

    /// The number on the wire, which is never 0.
    pub fn number(self) -> u16 {
        match self {
            Self::TargetDown => 1,
            Self::Full => 2,
            Self::Cordoned => 3,
            Self::Version => 4,
            Self::Busy => 5,
            Self::Timeout => 6,
            Self::Killed => 7,
            Self::OriginDown => 8,
            Self::Aborted => 9,
            Self::NoMemory => 10,
            Self::BadImage => 11,
            Self::Unknown => 12,
            Self::Stale => 13,
            Self::Ineligible => 14,
            Self::Processor => 15,
            Self::Fetching => 16,
            Self::OriginUnreachable => 17,
            Self::Kernel => 18,
            Self::NotStopped => 19,
            Self::Rights => 20,
            Self::Traced => 21,
            Self::BeingMoved => 22,
            Self::SameNode => 23,
            Self::NotHere => 24,
            Self::TooMany => 25,
            Self::BeingLookedAt => 26,
            Self::ChangesTooFast => 27,
            Self::Stopped => 28,
            Self::PoolFull => 29,
            Self::Cpu(misfit) => CPU_BIT | misfit.number(),
            Self::Capture { errno } => CAPTURE_BIT | errno.min(ERRNO_MASK),
            Self::Helper { step, errno } => {
                HELPER_BIT | (step.number() << STEP_SHIFT) | errno.min(ERRNO_MASK)
            }
        }
    }

    /// The failure with this number; [`Failure::Unknown`] for one that is not known here.
    pub fn from_number(number: u16) -> Self {
        let errno = number & ERRNO_MASK;
        if number & HELPER_BIT != 0 {
            let step = Step::from_number((number >> STEP_SHIFT) & STEP_MASK);
            return Self::Helper { step, errno };
        }
        if number & CAPTURE_BIT != 0 {
            return Self::Capture { errno };
        }
        if number & CPU_BIT != 0 {
            return Self::Cpu(Misfit::from_number(number));
        }
        match number {
            1 => Self::TargetDown,
            2 => Self::Full,
            3 => Self::Cordoned,
            4 => Self::Version,
            5 => Self::Busy,
            6 => Self::Timeout,
            7 => Self::Killed,
            8 => Self::OriginDown,
            9 => Self::Aborted,
            10 => Self::NoMemory,
            11 => Self::BadImage,
            13 => Self::Stale,
            14 => Self::Ineligible,
            15 => Self::Processor,
            16 => Self::Fetching,
            17 => Self::OriginUnreachable,
            18 => Self::Kernel,
            19 => Self::NotStopped,
            20 => Self::Rights,
            21 => Self::Traced,
            22 => Self::BeingMoved,
            23 => Self::SameNode,
            24 => Self::NotHere,
            25 => Self::TooMany,
            26 => Self::BeingLookedAt,
            27 => Self::ChangesTooFast,
            28 => Self::Stopped,
            29 => Self::PoolFull,
            _ => Self::Unknown,
        }
    }

    /// The stable name that events, counters and scripts use.
    pub const fn name(self) -> &'static str {
        match self {
            Self::TargetDown => "target-down",
            Self::Full => "target-full",
            Self::Cordoned => "target-cordoned",
            Self::Version => "version-differs",
            Self::Kernel => "kernel-differs",
            Self::Busy => "busy",
            Self::Timeout => "timeout",
            Self::Helper { .. } => "restore-failed",
            Self::Killed => "killed",
            Self::OriginDown => "origin-lost",
            Self::Aborted => "aborted",
            Self::NoMemory => "no-memory",
            Self::BadImage => "bad-image",
            Self::Unknown => "unknown-attempt",
            Self::Stale => "stale",
            Self::Capture { .. } => "capture-failed",
            Self::Ineligible => "ineligible",
            Self::Processor | Self::Cpu(_) => "processor-differs",
            Self::Fetching => "still-fetching",
            Self::OriginUnreachable => "origin-unreachable",
            Self::NotStopped => "not-stopped",
            Self::Rights => "rights-gained",
            Self::Traced => "traced",
            Self::BeingMoved => "being-moved",
            Self::SameNode => "same-node",
            Self::NotHere => "not-here",
            Self::TooMany => "too-many-moves",
            Self::BeingLookedAt => "being-looked-at",
            Self::ChangesTooFast => "changes-too-fast",
            Self::Stopped => "stopped",
            Self::PoolFull => "pool-full",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_step_is_in_words_and_the_error_is_named() {
        use alloc::string::ToString;
        let text = |step, errno| Failure::Helper { step, errno }.to_string();
        assert_eq!(text(Step::Files, 9), "the target failed while reopening the files: EBADF");
        assert!(text(Step::Layout, 12).ends_with("mappings: ENOMEM, not enough memory"));
        assert_eq!(text(Step::Park, 0), "the target failed while waiting for the commit");
        assert!(Failure::Capture { errno: 500 }.to_string().ends_with(": error 500"));
    }

    #[test]
    fn numbers_round_trip() {
        for number in 0..=u16::MAX {
            let failure = Failure::from_number(number);
            let again = Failure::from_number(failure.number());
            assert_eq!(failure, again, "{number:#06x}");
            assert_ne!(failure.number(), 0);
        }
        for step in Step::ALL {
            let failure = Failure::Helper { step, errno: 17 };
            assert_eq!(Failure::from_number(failure.number()), failure);
        }
        let capture = Failure::Capture { errno: 12 };
        assert_eq!(Failure::from_number(capture.number()), capture);
        assert_eq!(Failure::from_number(0xfff0).name(), "restore-failed");
        assert_eq!(Failure::from_number(77), Failure::Unknown);
    }
}
