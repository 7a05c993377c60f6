//! What a transaction is asked to do, and what it has done. Paths are relative to its top.

use crate::fs::{Stat, Time};
use std::ffi::OsString;
use std::io;
use std::path::PathBuf;

/// The content of a file that is being assembled. It is valid only in its own transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Staged(pub(crate) usize);

/// The attributes that an entry is to have, as far as the user may set them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Attributes {
    /// The permission bits. The set-ID bits are dropped if the owner cannot be set.
    pub mode: u32,
    /// The user and the group. Without them, a new entry takes the group, and a new directory the
    /// flag, of a set-group-ID parent.
    pub owner: Option<(u32, u32)>,
    /// The time of the last access.
    pub accessed: Option<Time>,
    /// The time of the last modification.
    pub modified: Option<Time>,
    /// All `user.` attributes and ACLs. `None` leaves them as they are.
    pub extended: Option<Vec<(OsString, Vec<u8>)>>,
}

impl Attributes {
    /// Sets only the permission bits.
    pub fn with_mode(mode: u32) -> Self {
        Self { mode, ..Self::default() }
    }
}

/// What the caller has seen at a path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expected {
    /// Nothing.
    Absent,
    /// This version. Of a directory, only the identity counts.
    Entry(Stat),
    /// Somebody else's change. The new version can only be set aside.
    Conflict,
}

impl From<Option<Stat>> for Expected {
    fn from(stat: Option<Stat>) -> Self {
        stat.map_or(Self::Absent, Self::Entry)
    }
}

/// What is to be at a path.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum New {
    /// Nothing. Each entry of a directory needs a change of its own.
    Removed,
    /// The expected entry, with other attributes.
    Same,
    /// A directory. One that exists keeps its entries.
    Directory,
    /// A regular file. Changes with the same [`Staged`] become hard links to each other.
    File(Staged),
    /// The inode that has this path and state before the commit, and is not a directory. This is a
    /// hard link, or a rename if another change removes or replaces that path. The content is
    /// copied only if no link can be made.
    Existing(PathBuf, Stat),
    /// A symbolic link with this target.
    Symlink(PathBuf),
    /// A FIFO, a socket or a device: the type bits of its mode, and its device number.
    Special(u32, u64),
    /// A further hard link to what the change of this path, a `Symlink` or a `Special`, creates.
    LinkTo(PathBuf),
}

/// The change of one entry. Its parent must exist, or be created by another change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// The empty path is the top, of which only the attributes can change.
    pub path: PathBuf,
    /// If anything else is there, the change is a conflict.
    pub expected: Expected,
    /// What takes its place.
    pub new: New,
    /// They are ignored for a removal.
    pub attributes: Attributes,
}

/// Why a change was not made.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Problem {
    /// Somebody else has changed the entry, and their version stays.
    Conflict,
    /// The directory has entries that the changes do not remove, so it stays. If something else
    /// was to take its place, that is a conflict instead.
    NotEmpty,
    /// Another program has the file open for writing, and its writes would go to the old version.
    InUse,
    /// The file system refuses the change with this `errno`, and a retry would not help.
    Refused(i32),
}

impl std::fmt::Display for Problem {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Conflict => f.write_str("has been changed by another program"),
            Self::NotEmpty => f.write_str("is a directory that still has entries"),
            Self::InUse => f.write_str("is open for writing in another program"),
            Self::Refused(it) => {
                write!(f, "cannot be changed: {}", io::Error::from_raw_os_error(*it))
            }
        }
    }
}

/// What a transaction has done. All of it is durable.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[must_use]
pub struct Outcome {
    /// False if nothing was changed, because an all-or-nothing transaction had a problem.
    pub is_applied: bool,
    /// The entries, other than directories, whose previous versions were replaced.
    pub replaced: Vec<PathBuf>,
    /// The entries, other than directories, that were removed and not just renamed.
    pub removed: Vec<PathBuf>,
    /// The changes that were not made, sorted by path.
    pub problems: Vec<(PathBuf, Problem)>,
    /// The results that the caller has left out.
    pub withheld: Vec<PathBuf>,
    /// The ID under which the store has the previous versions, if there are any.
    pub kept: Option<String>,
    /// The directory below the top that has the new versions of `problems`, if any were set aside.
    pub aside: Option<PathBuf>,
    /// Why the hidden directory is still there, for example because the store is full. The
    /// previous versions can be restored from it, and recovery tries again to move them.
    pub leftover: Option<String>,
}

impl Outcome {
    /// Whether every result is in the directory. Only this allows its source to be deleted.
    pub fn is_complete(&self) -> bool {
        self.is_applied && self.problems.is_empty() && self.withheld.is_empty()
    }
}
