//! Identifiers for nodes, processes, address spaces, files and requests.

use core::fmt;

use crate::limits::SLOT_COUNT;

/// A node's number in the cluster, `0..=63`. It stays the same across incarnations.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Slot(u8);

impl Slot {
    /// Creates a slot, or returns `None` if `number` is out of range.
    #[must_use]
    pub const fn new(number: u8) -> Option<Self> {
        if number < SLOT_COUNT {
            Some(Self(number))
        } else {
            None
        }
    }

    /// The slot's number.
    #[must_use]
    pub const fn get(self) -> u8 {
        self.0
    }

    /// The slot's number as an index into a table of [`SLOT_COUNT`] entries.
    #[must_use]
    pub fn index(self) -> usize {
        usize::from(self.0)
    }

    /// The slot's bit in a set of slots.
    pub(crate) const fn bit(self) -> u64 {
        1 << self.0
    }

    /// All slots in order.
    pub fn all() -> impl Iterator<Item = Self> {
        (0..SLOT_COUNT).map(Self)
    }

    /// The slots of a set, in order.
    pub(crate) fn each(mut slots: u64) -> impl Iterator<Item = Self> {
        core::iter::from_fn(move || {
            let first = Self::new(u8::try_from(slots.trailing_zeros()).ok()?)?;
            slots &= !first.bit();
            Some(first)
        })
    }
}

impl fmt::Display for Slot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// Identifies one load of a node's module by 128 random bits.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Incarnation(pub [u8; 16]);

impl Incarnation {
    /// All zero: on the wire "not known yet". Never a node's own incarnation.
    pub const NONE: Self = Self([0; 16]);

    /// Whether this stands for "not known yet".
    #[must_use]
    pub fn is_none(self) -> bool {
        self == Self::NONE
    }
}

impl fmt::Display for Incarnation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl fmt::Debug for Incarnation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// A job's number, unique in the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct JobId(pub u32);

/// A process ID within the job's PID namespace.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Pid(pub u32);

/// A process's cluster-wide name, shown as `JOB.PID`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct GlobalPid {
    /// The job.
    pub job: JobId,
    /// The process in it.
    pub pid: Pid,
}

impl GlobalPid {
    /// The process `pid` of the job `job`.
    #[must_use]
    pub const fn new(job: u32, pid: u32) -> Self {
        Self { job: JobId(job), pid: Pid(pid) }
    }
}

impl fmt::Display for GlobalPid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.job.0, self.pid.0)
    }
}

/// How often a process has moved; grows by one with each committed hand-off.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Epoch(pub u64);

impl Epoch {
    /// The next epoch, or `None` on overflow.
    #[must_use]
    pub const fn next(self) -> Option<Self> {
        match self.0.checked_add(1) {
            Some(number) => Some(Self(number)),
            None => None,
        }
    }
}

/// Identifies an address space that a move left behind. Unique within the source's incarnation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SpaceId(pub u64);

/// Identifies an open file that is used remotely. Unique within its node's incarnation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct FileId(pub u64);

/// Matches a reply to its request. Unique within the requester's incarnation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RequestId(pub u64);

/// Identifies one attempt to move a process. Unique within the source's incarnation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct AttemptId(pub u64);
