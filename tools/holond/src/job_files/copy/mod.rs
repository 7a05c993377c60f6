//! Copies a job's files, for moves of its home and for checkpoints.
//!
//! A directory on a disk is described by a [`listing`], which a [`scan`] or a checkpoint
//! ([`stored`]) provides, and a [`mirror`] makes another directory equal to that.
//!
//! The temporary files, `/etc` and the log are written by a [`receive::Receiver`]. In a move,
//! their copy has two passes. The first, while the job runs, creates each inode in a staging
//! directory and sends its content. The second, while the job is frozen, hashes all content again
//! and sends what differs, because a store through a mapping changes no timestamp of a tmpfs file.
//! Only then do the inodes get their names.
//!
//! Temporary files keep their inode numbers, which programs such as SQLite and `tail -F` compare. A
//! tmpfs numbers its inodes consecutively, so the receiver creates them in the same order, and uses
//! up the numbers in between.

mod edit;
#[cfg(test)]
mod increment_tests;
pub(crate) mod listing;
pub(crate) mod mirror;
pub(crate) mod receive;
pub(crate) mod scan;
pub(crate) mod send;
pub(crate) mod snapshot;
pub(crate) mod stored;
pub(crate) mod stub;
#[cfg(test)]
mod tests;
pub(crate) mod walk;

use super::digest::FileDigest;
use holon_api::arg::Arg;
use serde::{Deserialize, Serialize};

/// The unit in which content is read, and in which that of a directory is compared and sent.
const CHUNK_LEN: u64 = 128 << 10;
/// The unit in which zeros become holes, and in which files in memory are compared and sent.
const PAGE_LEN: usize = 4096;
/// A batch is sent when it has this much data, or this many steps.
pub(crate) const BLOB_LEN_MAX: usize = 1 << 20;
const OPS_MAX: usize = 1024;

/// Something that the receiver can write to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) enum Object {
    /// The temporary file with this inode number.
    Scratch(u64),
    /// The file of `/etc` with this index.
    Configuration(u64),
    Log,
    /// The file without a name that the receiver has adopted under this ID.
    Nameless(u64),
}

/// The type of an inode, with what is needed to create it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Kind {
    File,
    Directory,
    Link(Arg),
    /// A FIFO, a socket or a device: the type bits of its mode, and its device number.
    Special(u32, u64),
}

/// Checkpoints store this too.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Attributes {
    pub(crate) mode: u32,
    pub(crate) uid: u32,
    pub(crate) gid: u32,
    /// In seconds and nanoseconds.
    pub(crate) accessed: (i64, i64),
    pub(crate) modified: (i64, i64),
    /// The name and value of each extended attribute.
    pub(crate) extended: Vec<(Arg, Vec<u8>)>,
}

impl Attributes {
    /// Whether the owner of a file can set the extended attribute with this name.
    pub(super) fn is_users(name: &[u8]) -> bool {
        name.starts_with(b"user.") || name.starts_with(b"system.posix_acl_")
    }

    /// Whether only the access times differ.
    fn is_like(&self, other: &Self) -> bool {
        let plain = |it: &Self| (it.mode, it.uid, it.gid, it.modified);
        plain(self) == plain(other) && self.extended == other.extended
    }
}

/// One step of a copy. Paths are relative to the object's store.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Op {
    /// Uses up the inode numbers of the temporary files below this one.
    SkipTo(u64),
    Create(Object, Kind),
    SetLen(Object, u64),
    /// Writes the next `len` bytes of the blob.
    Write {
        object: Object,
        offset: u64,
        len: usize,
    },
    /// Gives an object a name. Its directory has been named before.
    Name(Object, Arg),
    /// Sets the attributes of a named object.
    Describe(Object, Arg, Attributes),
    /// Removes what is left in the staging directories.
    Finish,
    /// Checks the content of files, as the job will see them.
    Compare(Vec<FileDigest>),
}
