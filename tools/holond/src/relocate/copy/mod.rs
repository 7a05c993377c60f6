//! Copies a job's temporary files, its `/etc` and its log to its new home.
//!
//! The copy has two passes. The first, while the job runs, creates each inode in a staging
//! directory and sends its content. The second, while the job is frozen, hashes all content again
//! and sends what differs, because a store through a mapping changes no timestamp of a tmpfs file.
//! Only then do the inodes get their names.
//!
//! Temporary files keep their inode numbers, which programs such as SQLite and `tail -F` compare. A
//! tmpfs numbers its inodes consecutively, so the receiver creates them in the same order, and uses
//! up the numbers in between.

pub(super) mod receive;
pub(super) mod send;
pub(super) mod stub;
#[cfg(test)]
mod tests;
mod walk;

use super::digest::FileDigest;
use holon_api::arg::Arg;
use serde::{Deserialize, Serialize};

/// The unit in which content is compared and sent.
const CHUNK_LEN: u64 = 128 << 10;

/// Something that the receiver can write to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) enum Object {
    /// The temporary file with this inode number.
    Scratch(u64),
    /// The file of `/etc` with this index.
    Configuration(u64),
    Log,
}

/// The type of an inode, with what is needed to create it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Kind {
    File,
    Directory,
    Link(Arg),
    /// A FIFO, a socket or a device: the type bits of its mode, and its device number.
    Special(u32, u64),
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Attributes {
    mode: u32,
    uid: u32,
    gid: u32,
    /// In seconds and nanoseconds.
    accessed: (i64, i64),
    modified: (i64, i64),
    /// The name and value of each extended attribute.
    extended: Vec<(Arg, Vec<u8>)>,
}

/// One step of a copy. Paths are relative to the object's store.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum Op {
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
