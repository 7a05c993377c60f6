//! Why a hand-off failed.

/// What a target was doing when it failed. Numbers are on the wire: only add.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Step {
    /// Something that this node has no name for.
    Other,
    /// Making the helper with the process' PID.
    Fork,
    /// Reading the manifest.
    Manifest,
    /// Users, groups, capabilities, limits.
    Creds,
    /// Opening the files.
    Files,
    /// Changing to the working directory.
    Cwd,
    /// Executing the image, or the file of a placed exec.
    Exec,
    /// Laying out the address space.
    Layout,
    /// Inserting the places.
    Places,
    /// The restorer's own calls.
    Restorer,
    /// Parking before the commit.
    Park,
    /// Applying the final part.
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

    /// A word for messages.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Other => "restore",
            Self::Fork => "fork",
            Self::Manifest => "manifest",
            Self::Creds => "creds",
            Self::Files => "files",
            Self::Cwd => "cwd",
            Self::Exec => "exec",
            Self::Layout => "layout",
            Self::Places => "places",
            Self::Restorer => "restorer",
            Self::Park => "park",
            Self::Apply => "apply",
        }
    }
}

/// Why a process was not moved. It runs on where it was, unless the variant says otherwise.
///
/// Its number travels as it is to other nodes, in events and in answers to control calls, up to who
/// tells the user. There its name and its text, in which "it" is the process, are taken from here.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Failure {
    /// The target is down, or went down.
    #[error("the target is down")]
    TargetDown,
    /// The target takes no more bodies, or has no memory for this one.
    #[error("the target is full, or has no memory for it")]
    Full,
    /// The target is cordoned.
    #[error("the target is cordoned")]
    Cordoned,
    /// The target's module is of another version.
    #[error("the target's module is of another version")]
    Version,
    /// The target's kernel is another build.
    #[error("the target's kernel is another build")]
    Kernel,
    /// Another hand-off of the process is under way there.
    #[error("the target is still busy with it")]
    Busy,
    /// The target took too long.
    #[error("the target did not answer in time")]
    Timeout,
    /// The target could not restore it.
    #[error("the target failed at {}: errno {errno}{}", step.name(), meaning(*errno))]
    Helper {
        /// What it was doing.
        step: Step,
        /// The error, positive.
        errno: u16,
    },
    /// The process was killed, or ended by itself.
    #[error("it has ended")]
    Killed,
    /// The node that keeps the process' directory entry is down; the process is ended.
    #[error("the node that it began on is lost, and it ended with it")]
    OriginDown,
    /// Someone asked to stop it.
    #[error("the move was called off")]
    Aborted,
    /// A node had no memory for it.
    #[error("its node or the target has no memory for the move")]
    NoMemory,
    /// The image could not be written, or the target could not read it.
    #[error("its image is not as it should be")]
    BadImage,
    /// The target knows nothing of the attempt (any more).
    #[error("the target does not know of the move")]
    Unknown,
    /// The source's place or epoch is not what the directory says.
    #[error("another node has it already")]
    Stale,
    /// The source could not capture it.
    #[error("its node could not take its state: errno {errno}")]
    Capture {
        /// The error, positive.
        errno: u16,
    },
    /// The process can't move: see [`crate::eligible`].
    #[error("it can't move now")]
    Ineligible,
    /// The processors differ in what the process' state needs.
    #[error("the target has other instruction sets, or lacks a processor that it is bound to")]
    Processor,
    /// The target has no link to the process' origin.
    #[error("the target can't reach the node that it began on")]
    OriginUnreachable,
    /// The memory left at the source of its last move was not fetched in time.
    #[error("its memory is still coming from where it was before")]
    Fetching,
    /// It did not come to a stop in time: it sleeps where nothing may interrupt it.
    #[error("it could not be stopped in time")]
    NotStopped,
    /// It came to rights that its task at the origin has not: only an exec there may give them.
    #[error("it has rights that its task at the origin has not")]
    Rights,
    /// Its task at the origin is traced.
    #[error("its task at the origin is traced")]
    Traced,
    /// It was not even started: a move of the process is under way.
    #[error("it is being moved already")]
    BeingMoved,
    /// It was not even started: the process is at the target.
    #[error("it is there already")]
    SameNode,
    /// It was not even started: the process does not run on the node that was asked.
    #[error("it runs on another node by now")]
    NotHere,
    /// It was not even started: too many others are.
    #[error("too many processes are being moved off its node")]
    TooMany,
    /// It was not even started: others hold the process' files, so who shares them is not known.
    #[error("its files are being looked at")]
    BeingLookedAt,
    /// It outran each preparation, and one with it stopped would have held it too long.
    #[error(
        "it changes too fast to be prepared while it runs, and that took too long while it stood"
    )]
    ChangesTooFast,
}

/// What a number means that an ordinary process can meet.
const fn meaning(errno: u16) -> &'static str {
    match errno {
        2 | 40 | 116 => " (a path that it uses leads elsewhere by now)",
        13 => " (a file that it has no right to open again)",
        17 => " (its PID is in use there)",
        62 => " (the job's clock there is more than a second behind)",
        _ => "",
    }
}

const HELPER_BIT: u16 = 0x8000;
const CAPTURE_BIT: u16 = 0x4000;
const ERRNO_MASK: u16 = 0x01ff;
const STEP_SHIFT: u32 = 9;
const STEP_MASK: u16 = 0x1f;

impl Failure {
    /// Whether the path of an open file or of the directory led nowhere, or to another one.
    pub(crate) const fn is_lost_path(self) -> bool {
        matches!(self, Self::Helper { step: Step::Files | Step::Cwd, errno: 2 | 116 })
    }

    /// Its number, which is never 0. Only add.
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
            _ => Self::Unknown,
        }
    }

    /// A word for events and counters, and for scripts: it stays.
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
            Self::Processor => "processor-differs",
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
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
