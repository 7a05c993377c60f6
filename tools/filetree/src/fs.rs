//! The operations on a file system that this crate uses, so that tests can simulate them.
//!
//! Each method stands for one system call, and fails with its `errno`. A name is one component.
//! Symbolic links are never followed.
//!
//! The crate assumes this much about a power cut: an operation on names, including a rename between
//! two directories, survives wholly or not at all, and only if the earlier operations on the same
//! names do. Nothing else is durable, or ordered, before a sync.

mod real;
mod writers;

pub use real::Real;

use std::ffi::{OsStr, OsString};
use std::fs::Metadata;
use std::io::Result;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

/// Seconds and nanoseconds since the epoch.
pub type Time = (i64, i64);

/// Tells inodes apart. The number alone does not, because file systems reuse it at once.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Identity {
    /// The inode number.
    pub number: u64,
    /// The birth time, or zero if the file system has none that lasts.
    pub born: Time,
}

/// The type of an inode.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A regular file.
    File,
    /// A directory.
    Directory,
    /// A symbolic link.
    Symlink,
    /// A FIFO, a socket or a device: the type bits of its mode, and its device number.
    Special(u32, u64),
}

/// The state of an inode.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stat {
    /// Which inode it is.
    pub identity: Identity,
    /// Its type.
    pub kind: Kind,
    /// The permission, set-ID and sticky bits.
    pub mode: u32,
    /// The owner.
    pub uid: u32,
    /// The group.
    pub gid: u32,
    /// The length in bytes.
    pub len: u64,
    /// The bytes that it takes on the disk.
    pub space: u64,
    /// The mtime.
    pub modified: Time,
    /// The ctime.
    pub changed: Time,
}

impl Stat {
    /// Whether this is a directory.
    pub fn is_directory(&self) -> bool {
        self.kind == Kind::Directory
    }

    /// Whether both describe one version, as far as that shows after a rename or a new link, which
    /// change the ctime.
    pub fn is_like(&self, other: &Self) -> bool {
        let version = |it: &Self| (it.mode, it.uid, it.gid, it.len, it.modified);
        (self.identity, self.kind) == (other.identity, other.kind)
            && (self.is_directory() || version(self) == version(other))
    }

    /// Like [`Stat::is_like`], but also compares the ctime.
    pub fn is_unchanged(&self, other: &Self) -> bool {
        self.is_like(other) && (self.is_directory() || self.changed == other.changed)
    }
}

/// What a transaction is to expect has to come from [`Real::stat_of`] instead.
impl From<&Metadata> for Stat {
    fn from(meta: &Metadata) -> Self {
        let born = meta.created().ok().and_then(|it| it.duration_since(UNIX_EPOCH).ok());
        let born = born.map_or((0, 0), |it| (it.as_secs().cast_signed(), it.subsec_nanos().into()));
        let kind = match meta.file_type() {
            it if it.is_file() => Kind::File,
            it if it.is_dir() => Kind::Directory,
            it if it.is_symlink() => Kind::Symlink,
            _ => Kind::Special(meta.mode() & !0o7777, meta.rdev()),
        };
        Self {
            identity: Identity { number: meta.ino(), born },
            kind,
            mode: meta.mode() & 0o7777,
            uid: meta.uid(),
            gid: meta.gid(),
            len: meta.len(),
            space: meta.blocks().saturating_mul(512),
            modified: (meta.mtime(), meta.mtime_nsec()),
            changed: (meta.ctime(), meta.ctime_nsec()),
        }
    }
}

/// How an entry is opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// `O_PATH`: any type, without a permission. The handle serves for names and attributes.
    Path,
    /// `O_RDONLY`, for a file or a directory.
    Read,
    /// `O_RDWR`.
    Write,
    /// `O_RDWR | O_CREAT | O_EXCL`, with mode 0600.
    Create,
}

/// What a rename does if its target exists.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rename {
    /// Replaces it.
    Replace,
    /// Fails with `EEXIST`. NFS refuses this with `EINVAL`.
    NoReplace,
    /// Swaps the two. NFS and exFAT refuse this with `EINVAL`.
    Exchange,
}

/// A mistake that a simulation plants to show that it would find it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bug {
    /// After a failed sync, the next one is believed.
    TrustFailedSync,
    /// The files that are to be replaced are deleted before their new versions are durable.
    DestroyFirst,
    /// Replaced and removed versions are deleted, and withheld results do not count.
    ForgetWithheld,
    /// Staged data is not synced before the commit.
    UnsyncedData,
    /// What an exchange has displaced is neither examined nor kept.
    IgnoreRace,
    /// A version is deleted before its copy in the store is durable.
    UnsyncedKeep,
    /// An edit displaces its inode, and nobody asks whether that is open for writing.
    IgnoreOpenFiles,
    /// A commit checks for no room, removes before it patches, and never goes back.
    ForwardOnly,
}

/// A directory and a name in it.
pub type At<'a, F> = (&'a <F as Fs>::Handle, &'a OsStr);

/// A file system, as one user sees it.
pub trait Fs: Clone {
    /// An open inode.
    type Handle;

    /// Opens `/` with [`Access::Path`].
    fn root(&self) -> Result<Self::Handle>;
    /// `openat`. The name can be `.`.
    fn open(&self, at: At<'_, Self>, access: Access) -> Result<Self::Handle>;
    /// `fstat`.
    fn stat(&self, handle: &Self::Handle) -> Result<Stat>;
    /// Identifies the mount and the device. Renames and links work only within one.
    fn volume(&self, handle: &Self::Handle) -> Result<(u64, u64)>;
    /// The bytes that the user can still write to its file system, if that tells.
    fn room(&self, _handle: &Self::Handle) -> Option<u64> {
        None
    }
    /// Whether its file system needs new blocks for every overwrite.
    fn copies_on_write(&self, _handle: &Self::Handle) -> bool {
        false
    }
    /// Whether an entry is a regular file that some process has open for writing.
    fn has_writer(&self, at: At<'_, Self>) -> Result<bool>;
    /// Makes [`Fs::has_writer`] look anew. Returns whether it may have answered from an earlier
    /// look since the last call of this.
    fn forget_writers(&self) -> bool {
        false
    }
    /// The names in a directory, without `.` and `..`. Any handle will do.
    fn list(&self, directory: &Self::Handle) -> Result<Vec<OsString>>;
    /// The target of a symbolic link.
    fn read_link(&self, at: At<'_, Self>) -> Result<PathBuf>;

    /// `mkdirat`, with mode 0700.
    fn make_directory(&self, at: At<'_, Self>) -> Result<()>;
    /// `symlinkat`.
    fn make_symlink(&self, at: At<'_, Self>, target: &Path) -> Result<()>;
    /// `mknodat`, with mode 0600.
    fn make_special(&self, at: At<'_, Self>, kind: u32, device: u64) -> Result<()>;
    /// `linkat`. FAT refuses it with `EPERM`.
    fn link(&self, from: At<'_, Self>, to: At<'_, Self>) -> Result<()>;
    /// `renameat2`.
    fn rename(&self, from: At<'_, Self>, to: At<'_, Self>, how: Rename) -> Result<()>;
    /// `unlinkat`.
    fn unlink(&self, at: At<'_, Self>) -> Result<()>;
    /// `unlinkat` with `AT_REMOVEDIR`.
    fn remove_directory(&self, at: At<'_, Self>) -> Result<()>;

    /// Fills `bytes` unless the file ends first, and returns how many were read.
    fn read(&self, file: &Self::Handle, offset: u64, bytes: &mut [u8]) -> Result<usize>;
    /// Writes all bytes. After an error, some of them may have been written.
    fn write(&self, file: &Self::Handle, offset: u64, bytes: &[u8]) -> Result<()>;
    /// Like `write`, but at the end of the file, as with `O_APPEND`.
    fn append(&self, file: &Self::Handle, bytes: &[u8]) -> Result<()>;
    /// `ftruncate`.
    fn set_len(&self, file: &Self::Handle, len: u64) -> Result<()>;
    /// Makes a range a hole, and keeps the length. It may fail with `EOPNOTSUPP`.
    fn punch(&self, file: &Self::Handle, offset: u64, len: u64) -> Result<()>;
    /// `SEEK_DATA`. It may take a hole for data.
    fn next_data(&self, file: &Self::Handle, offset: u64) -> Result<Option<u64>>;
    /// Makes an empty file share all blocks of another, and returns whether that was possible.
    fn reflink(&self, _from: &Self::Handle, _to: &Self::Handle) -> bool {
        false
    }

    /// `chown`. `None` keeps the user.
    fn set_owner(&self, handle: &Self::Handle, uid: Option<u32>, gid: u32) -> Result<()>;
    /// `chmod`, for anything but a symbolic link.
    fn set_mode(&self, handle: &Self::Handle, mode: u32) -> Result<()>;
    /// `utimensat`, with the access and the modification time. `None` keeps one.
    fn set_times(&self, handle: &Self::Handle, times: [Option<Time>; 2]) -> Result<()>;
    /// The `user.` attributes and the ACLs of a file or a directory.
    fn extended(&self, handle: &Self::Handle) -> Result<Vec<(OsString, Vec<u8>)>>;
    /// Sets or removes one of them.
    fn set_extended(&self, handle: &Self::Handle, name: &OsStr, value: Option<&[u8]>)
        -> Result<()>;

    /// `fsync`: the content and attributes of a file, or the names and attributes of a directory,
    /// with the empty inodes that are new in it. Not for an [`Access::Path`] handle.
    fn sync(&self, handle: &Self::Handle) -> Result<()>;
    /// `syncfs`. It reports, once, any failure to write since the handle was opened. Not for an
    /// [`Access::Path`] handle.
    fn sync_volume(&self, handle: &Self::Handle) -> Result<()>;
    /// Takes an exclusive `flock` until the handle is dropped. Returns false if another has it.
    fn try_lock(&self, file: &Self::Handle) -> Result<bool>;
    /// Ends that lock, even if a new process still has the handle.
    fn unlock(&self, _file: &Self::Handle) {}

    /// The user with whose rights the calling thread accesses files.
    fn uid(&self) -> u32;
    /// The time of day.
    fn now(&self) -> Time;
    /// Whether the crate is to make this mistake.
    fn has_bug(&self, _bug: Bug) -> bool {
        false
    }
}
