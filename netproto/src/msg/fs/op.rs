//! The operations of holonfs, and the validation of their arguments.

use super::memory::{Access, Futex};
use super::{LookupEntry, Request, DIGEST_LEN, LOOKUPS_MAX, NAME_LEN_MAX, STAGED_MAX};
use crate::limits::CHUNK_LEN_MAX;

/// The operation of a [`Request`]. Below, *args* lists the request's `args` in order, and *value*
/// is [`super::Reply::value`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Op(pub u16);

impl Op {
    /// Creates a mount, and returns the root's handle. Args: job.
    pub const MOUNT: Self = Self(1);
    /// Destroys the mount with all its handles and open files.
    pub const UNMOUNT: Self = Self(2);
    /// Does nothing. Like any reply, its reply renews the mount's leases.
    pub const RENEW: Self = Self(3);
    /// Releases handles. The data is an array of [`super::Forget`].
    pub const FORGET: Self = Self(4);
    /// Interrupts a request as a signal would, if it [`Request::can_be_cancelled`]. The request
    /// still gets a reply, and no close releases a lock until then. Args: request ID.
    pub const CANCEL: Self = Self(5);
    /// Returns the handle for a name. Flags: 1 to trigger an automount.
    pub const LOOKUP: Self = Self(6);
    /// Checks the caller's permissions and returns the attributes. Flags: `MAY_*`, including
    /// `MAY_ACCESS` for `access(2)`.
    pub const ACCESS: Self = Self(7);
    /// Opens a file. Args: an [`open`] mode, process. Flags: `O_*`. Value: a stream's remote file
    /// ID.
    pub const OPEN: Self = Self(8);
    /// Creates and opens a file, as with `O_TMPFILE` if the name is empty. Args: mode. Flags:
    /// `O_*`.
    pub const CREATE: Self = Self(9);
    /// Returns a handle, an open ID and the path for a remote file. Args: remote file ID.
    pub const ADOPT: Self = Self(10);
    /// Makes an open file available to another node or the home. Flags: [`export`]. Value: its
    /// remote file ID.
    pub const EXPORT: Self = Self(11);
    /// Closes an open file. Flags: [`lock::RELEASES`] or [`close::ORDERED`].
    pub const CLOSE: Self = Self(12);
    /// Reads data. Args: offset. Flags: [`transfer`]. A page read may carry a digest as its data.
    /// If the home's data matches it, the reply has the value 1 and no data.
    pub const READ: Self = Self(13);
    /// Writes the staged chunks and then the data. Args: offset, number of staged chunks. Flags:
    /// [`transfer`]. Value: the end offset.
    pub const WRITE: Self = Self(14);
    /// Returns [`super::DirEntry`] items. Args: position. Value: the next position.
    pub const READDIR: Self = Self(15);
    /// Requests write access through shared mappings until the next recall. Args: a [`map`] mode.
    pub const MAP: Self = Self(16);
    /// Returns a file's path, or `ENOENT` if it was removed. Value: 1 if the mount has not looked
    /// it up through another hard link.
    pub const PATH: Self = Self(17);
    /// Creates a directory, file, FIFO, socket or device node. Args: mode, device.
    pub const MKNOD: Self = Self(18);
    /// Creates a symbolic link whose target is the data.
    pub const SYMLINK: Self = Self(19);
    /// Creates a hard link to the handle `other`.
    pub const LINK: Self = Self(20);
    /// Removes a name. Args: a handle and count to release first. Flags: 1 for `rmdir`.
    pub const REMOVE: Self = Self(21);
    /// Renames an entry. The new directory is `other`, and the new name is the data. Flags:
    /// `RENAME_*`. Args: a handle and count to release first, the expected source handle or 0, and
    /// 1 if the client does not know the target.
    ///
    /// Fails with `ESTALE` if the source is not the expected file, or if an unknown target turns
    /// out to be the same file as the source.
    pub const RENAME: Self = Self(22);
    /// Truncates the file, through the open file if one is given. Args: size.
    pub const TRUNCATE: Self = Self(23);
    /// Changes the permissions. Args: mode.
    pub const CHMOD: Self = Self(24);
    /// Changes the owner. Args: UID, GID.
    pub const CHOWN: Self = Self(25);
    /// Like `utimensat`. Args: the seconds and nanoseconds of both timestamps.
    pub const UTIMES: Self = Self(26);
    /// Returns a symbolic link's target.
    pub const READLINK: Self = Self(27);
    /// Returns an extended attribute, or lists them all if the name is empty.
    pub const GET_XATTR: Self = Self(28);
    /// Sets an extended attribute to the data. Flags: `XATTR_*`.
    pub const SET_XATTR: Self = Self(29);
    /// Removes an extended attribute.
    pub const REMOVE_XATTR: Self = Self(30);
    /// Returns the file system's statistics.
    pub const STATFS: Self = Self(31);
    /// Flushes to disk. Flags: [`sync`].
    pub const SYNC: Self = Self(32);
    /// Like `fallocate`. Args: offset, length. Flags: the mode.
    pub const ALLOCATE: Self = Self(33);
    /// Like `lseek`. Args: offset. Flags: `SEEK_END`, `SEEK_DATA` or `SEEK_HOLE`.
    pub const SEEK: Self = Self(34);
    /// Sets or tests a lock. Args: owner, first byte, last byte, process. Flags: [`lock`]. An owner
    /// below 2^32 is a PID of the job, and is the same owner in all the job's mounts.
    pub const LOCK: Self = Self(35);
    /// Reports that a descriptor was closed. Args: lock owner. Flags: [`lock::RELEASES`].
    pub const FLUSH: Self = Self(36);
    /// Returns the `KPI_LOCKS_*` bits for an open file and an owner's locks through it. From then
    /// on, this open file keeps those locks if another mount closes the same file. Args: lock
    /// owner.
    pub const HAS_LOCK: Self = Self(37);
    /// Syncs every file system on which the mount has a handle.
    pub const SYNC_ALL: Self = Self(38);
    /// Records changes made elsewhere as events. Args: serial number, `IN_*`. Flags: [`watch`].
    pub const WATCH: Self = Self(39);
    /// Dequeues the mount's [`super::Event`] items. Value: 1 if more remain.
    pub const EVENTS: Self = Self(40);
    /// Buffers a chunk for the open file's next write. There is no reply. Args: the chunk's index.
    pub const STAGE: Self = Self(41);
    /// Fails with `EACCES` if a sysctl of the home has at least the given level. Args: level.
    /// Flags: [`protected`].
    pub const PROTECTED: Self = Self(42);
    /// Looks up the slash-separated names in the data, and returns a [`LookupEntry`] for each.
    pub const LOOKUP_MANY: Self = Self(43);
    /// Does nothing. Its reply shows that all earlier [`close::ORDERED`] closes are complete.
    pub const BARRIER: Self = Self(44);
    /// Value: the number of open files that can write to the file.
    pub const WRITERS: Self = Self(45);
    /// Returns whole `lock:` lines of `fdinfo` for an open file and an owner's locks through it.
    /// Args: lock owner, the number of lines to skip, 0, process. Release 0.3.0 refuses it.
    pub const LIST_LOCKS: Self = Self(50);
    /// Declares that the open file's shared mappings are uncached, which ends [`Self::MAP`] access
    /// for the mount. Fails with `ENODEV` unless the file is in memory.
    pub const UNCACHE: Self = Self(60);
    /// Executes an [`Access`] on such a file. Value: the previous value.
    pub const MEMORY: Self = Self(61);
    /// Executes a [`Futex`] operation on such a file. Value: its result.
    pub const FUTEX: Self = Self(62);

    /// Whether it changes the names in a directory. If the request has room, the reply has the
    /// [`super::Attr`] of that directory, followed by that of the other one of a rename. Its value
    /// is the number of the last recall that was sent before their leases were granted.
    #[must_use]
    pub fn changes_names(self) -> bool {
        matches!(
            self,
            Self::CREATE | Self::MKNOD | Self::SYMLINK | Self::LINK | Self::REMOVE | Self::RENAME
        )
    }
}

/// Flags of [`Op::EXPORT`]. A home of release 0.3.0 ignores them.
pub mod export {
    /// The node keeps using the file beside its new users, so it counts as a writer elsewhere.
    pub const SHARED: u32 = 1;
}

/// Flags of [`Op::CLOSE`].
pub mod close {
    /// The node does not wait for a reply, so later requests of the mount must wait for the close.
    pub const ORDERED: u32 = 1;
}

/// The sysctl that [`Op::PROTECTED`] checks.
pub mod protected {
    /// `fs.protected_symlinks`.
    pub const SYMLINKS: u32 = 0;
    /// `fs.protected_regular`.
    pub const REGULAR: u32 = 1;
    /// `fs.protected_fifos`.
    pub const FIFOS: u32 = 2;
}

/// The modes of [`Op::MAP`].
pub mod map {
    /// Requests access for an open file.
    pub const OPEN: u64 = 0;
    /// Renews the access of the open files that had it before, while no page is in use.
    pub const RENEW: u64 = 1;
}

/// Flags of [`Op::SYNC`]. 0 means `fsync`.
pub mod sync {
    /// As `fdatasync`.
    pub const DATA: u32 = 1;
    /// As `syncfs`.
    pub const FS: u32 = 2;
}

/// Flags of [`Op::WATCH`]. The serial number orders requests that workers may reorder.
pub mod watch {
    /// Records all events, if the caller may read the file.
    pub const ADD: u32 = 0;
    /// Records only the given events, or none, unless an [`ADD`] had a higher serial number.
    pub const NARROW: u32 = 1;
}

/// The modes of [`Op::OPEN`].
pub mod open {
    /// A file or directory.
    pub const PLAIN: u64 = 0;
    /// An executable. Writes are denied while it is open.
    pub const EXEC: u64 = 1;
    /// As the second argument of [`EXEC`], asks for the value 1 if a security module of the home
    /// would confine the program. Release 0.3.0 ignores it.
    pub const ASKS_CONFINEMENT: u64 = 1;
    /// The deferred open of a file that the client has already opened locally for reading.
    pub const DEFERRED: u64 = 2;
    /// A FIFO or device, whose open may block.
    pub const STREAM: u64 = 3;
    /// `O_ACCMODE`, `O_APPEND`, `O_NONBLOCK`, `O_DSYNC`, `O_NOATIME`, `O_SYNC`.
    pub const FLAGS: u32 = 3 | 0o2000 | 0o4000 | 0o10_000 | 0o1_000_000 | 0o4_000_000;
}

/// Flags of [`Op::READ`] and [`Op::WRITE`].
pub mod transfer {
    /// Fills or writes back the client's page cache.
    pub const PAGES: u32 = 1;
    /// Appends to the file.
    pub const APPEND: u32 = 2;
    /// Writes synchronously.
    pub const SYNC: u32 = 4;
}

/// Flags of [`Op::LOCK`].
pub mod lock {
    /// The bits of `F_RDLCK`, `F_WRLCK` or `F_UNLCK`.
    pub const TYPE: u32 = 3;
    /// A `flock` lock.
    pub const FLOCK: u32 = 4;
    /// The open file description owns the lock.
    pub const OFD: u32 = 8;
    /// Blocks until the lock is available.
    pub const WAIT: u32 = 16;
    /// Only returns the conflicting lock, like `F_GETLK`.
    pub const TEST: u32 = 32;
    /// Marks a close or flush that may release a lock.
    pub const RELEASES: u32 = 64;
}

fn is_text(text: &[u8], len_max: usize) -> bool {
    (1..=len_max).contains(&text.len()) && !text.contains(&0)
}

/// Whether `name` is a single path component that cannot escape its directory.
pub(super) fn is_name(name: &[u8]) -> bool {
    is_text(name, NAME_LEN_MAX) && !name.contains(&b'/') && !matches!(name, b"." | b"..")
}

impl<'a> Request<'a> {
    /// The operation.
    #[must_use]
    pub fn op(&self) -> Op {
        Op(self.header.op.get())
    }

    /// The arguments in native byte order.
    #[must_use]
    pub fn args(&self) -> [u64; 4] {
        self.header.args.map(|arg| arg.get())
    }

    /// Whether the request can block indefinitely on another program.
    #[must_use]
    pub fn may_block(&self) -> bool {
        let [how, ..] = self.args();
        match self.op() {
            Op::OPEN => how == open::STREAM,
            Op::FUTEX => {
                Futex::decode(self.header.flags.get(), self.args()).is_some_and(Futex::waits)
            }
            Op::LOCK => self.header.flags.get() & lock::WAIT != 0,
            _ => false,
        }
    }

    /// Whether the home must be told if the caller stops waiting, because the request has effects.
    #[must_use]
    pub fn can_be_cancelled(&self) -> bool {
        let op = self.op();
        self.may_block()
            || op.changes_names()
            || matches!(op, Op::WRITE | Op::TRUNCATE | Op::ALLOCATE | Op::LOCK)
            || matches!(op, Op::CHMOD | Op::CHOWN | Op::UTIMES | Op::SET_XATTR | Op::REMOVE_XATTR)
    }

    /// Whether it is a close that may release a lock.
    #[must_use]
    pub fn releases_lock(&self) -> bool {
        matches!(self.op(), Op::CLOSE | Op::FLUSH) && self.header.flags.get() == lock::RELEASES
    }

    /// Whether it is a close that later requests must not overtake.
    #[must_use]
    pub fn is_ordered_close(&self) -> bool {
        self.op() == Op::CLOSE && self.header.flags.get() == close::ORDERED
    }

    /// Whether it has to wait for earlier ordered closes. Requests that only read cannot tell
    /// whether a file is still open, and a close may be waiting for those that serve a recall.
    #[must_use]
    pub fn follows_closes(&self) -> bool {
        let op = self.op();
        let only_reads = matches!(op, Op::LOOKUP | Op::LOOKUP_MANY | Op::ACCESS | Op::READLINK)
            || matches!(op, Op::READ | Op::READDIR | Op::RENEW | Op::FORGET);
        !only_reads && !self.serves_recall()
    }

    /// The names of an [`Op::LOOKUP_MANY`].
    pub fn names(&self) -> impl Iterator<Item = &'a [u8]> {
        self.data.split(|byte| *byte == b'/')
    }

    /// Whether it reads or writes pages of the node's page cache.
    #[must_use]
    pub fn is_page_io(&self) -> bool {
        matches!(self.op(), Op::READ | Op::WRITE) && self.header.flags.get() == transfer::PAGES
    }

    /// Whether a recall's ack may depend on this request. It must then not queue behind ordinary
    /// requests, which may be waiting for that ack.
    #[must_use]
    pub fn serves_recall(&self) -> bool {
        match self.op() {
            Op::EVENTS | Op::PATH => true,
            Op::MAP => self.header.open.get() == 0,
            Op::WATCH => self.header.flags.get() == watch::NARROW,
            Op::WRITE => self.is_page_io(),
            _ => false,
        }
    }

    /// Whether the request only reads metadata.
    #[must_use]
    pub fn reads_only_metadata(&self) -> bool {
        matches!(self.op(), Op::MOUNT | Op::LOOKUP | Op::ACCESS | Op::READLINK | Op::STATFS)
            || matches!(self.op(), Op::PROTECTED | Op::LOOKUP_MANY)
    }

    /// Whether a system call could have produced these arguments. The VFS functions that the server
    /// calls rely on their callers to check this.
    #[must_use]
    pub fn is_valid(&self) -> bool {
        let Self { header: head, name, data, .. } = *self;
        let ([first, second, third, _], flags) = (self.args(), head.flags.get());
        let only = |known: u32| flags & !known == 0;
        let is_offset = |offset: u64| i64::try_from(offset).is_ok();
        let has_room = |staged: u64| usize::try_from(staged).is_ok_and(|count| count < STAGED_MAX);
        let (has_open, has_other) = (head.open.get() != 0, head.other.get() != 0);
        match self.op() {
            Op::MOUNT | Op::UNMOUNT | Op::RENEW | Op::FORGET | Op::CANCEL | Op::ADOPT => true,
            Op::PATH | Op::CHOWN | Op::UTIMES | Op::READLINK | Op::STATFS | Op::SYNC_ALL => true,
            Op::EXPORT | Op::CLOSE | Op::ALLOCATE | Op::FLUSH | Op::HAS_LOCK => has_open,
            Op::EVENTS | Op::BARRIER | Op::WRITERS => true,
            Op::LOOKUP_MANY => {
                let count = self.names().count();
                let room = usize::try_from(head.reply_len_max.get()).unwrap_or(0);
                count <= LOOKUPS_MAX.min(room / size_of::<LookupEntry>())
                    && self.names().all(is_name)
            }
            Op::WATCH => flags <= watch::NARROW,
            Op::PROTECTED => flags <= protected::FIFOS && matches!(first, 1 | 2),
            Op::LOOKUP => is_name(name) && only(1),
            Op::ACCESS => only(0x17),
            Op::MAP => first == if has_open { map::OPEN } else { map::RENEW },
            Op::OPEN => only(open::FLAGS) && first <= open::STREAM,
            Op::CREATE => only(open::FLAGS) && first <= 0o7777 && (name == b"" || is_name(name)),
            Op::READ if data.len() == DIGEST_LEN => flags == transfer::PAGES && is_offset(first),
            Op::READ => only(transfer::PAGES) && is_offset(first) && data.is_empty(),
            Op::STAGE => has_open && has_room(first) && data.len() == CHUNK_LEN_MAX,
            Op::WRITE if flags == transfer::PAGES => is_offset(first) && second == 0,
            Op::WRITE => only(transfer::APPEND | transfer::SYNC) && is_offset(first) && has_open,
            Op::READDIR | Op::TRUNCATE => is_offset(first),
            Op::MKNOD => {
                is_name(name) && matches!(first >> 12, 0o1 | 0o2 | 0o4 | 0o6 | 0o10 | 0o14)
            }
            Op::SYMLINK => is_name(name) && is_text(data, 4095),
            Op::LINK => is_name(name) && has_other,
            Op::REMOVE => is_name(name) && only(1),
            Op::RENAME => is_name(name) && is_name(data) && has_other && flags <= 2,
            Op::CHMOD => first <= 0o7777,
            Op::GET_XATTR => !name.contains(&0),
            Op::SET_XATTR | Op::REMOVE_XATTR => is_text(name, NAME_LEN_MAX) && only(3),
            Op::SYNC => has_open && matches!(flags, 0 | sync::DATA | sync::FS),
            Op::UNCACHE | Op::LIST_LOCKS => has_open,
            Op::MEMORY => has_open && Access::decode(flags, self.args()).is_some(),
            Op::FUTEX => has_open && Futex::decode(flags, self.args()).is_some(),
            Op::SEEK => has_open && (2..=4).contains(&flags),
            Op::LOCK => {
                let is_known = only(63) && flags & lock::TYPE != lock::TYPE;
                has_open && is_known && second <= third && is_offset(third)
            }
            _ => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::RequestHeader;
    use super::*;

    fn is_valid(op: Op, flags: u32, first: u64, name: &[u8], data: &[u8]) -> bool {
        let head = RequestHeader {
            op: op.0.into(),
            flags: flags.into(),
            args: [first, 0, 0, 0].map(Into::into),
            other: 1.into(),
            open: 1.into(),
            reply_len_max: u32::try_from(CHUNK_LEN_MAX).expect("small").into(),
            ..RequestHeader::default()
        };
        Request { header: &head, groups: &[], name, data }.is_valid()
    }

    #[test]
    fn no_name_leads_out_of_its_directory() {
        let ops =
            [Op::LOOKUP, Op::CREATE, Op::MKNOD, Op::SYMLINK, Op::LINK, Op::REMOVE, Op::RENAME];
        for op in ops {
            let mode = if op == Op::MKNOD { 0o40_755 } else { 0 };
            assert!(is_valid(op, 0, mode, b"..a\xff\n", b"b"), "{op:?}");
            for name in [&b".."[..], b".", b"/", b"a/b", b"..\0a"] {
                assert!(!is_valid(op, 0, mode, name, b"b"), "{op:?} {name:?}");
                assert!(!is_valid(Op::RENAME, 0, 0, b"a", name), "{name:?}");
            }
        }
    }

    #[test]
    fn a_batch_of_lookups_is_bounded_and_has_only_names() {
        let batch = |names: &[u8]| is_valid(Op::LOOKUP_MANY, 0, 0, b"", names);
        let repeated = |count| b"/a".repeat(count).split_off(1);
        assert!(batch(b"a") && batch(&repeated(LOOKUPS_MAX)));
        assert!(!batch(&repeated(LOOKUPS_MAX + 1)));
        for wrong in [&b""[..], b"a/", b"a//b", b"a/..", b"./a", b"a\0"] {
            assert!(!batch(wrong), "{wrong:?}");
        }
    }

    #[test]
    fn only_a_page_read_carries_a_digest() {
        assert!(is_valid(Op::READ, transfer::PAGES, 0, b"", &[0; DIGEST_LEN]));
        assert!(!is_valid(Op::READ, 0, 0, b"", &[0; DIGEST_LEN]));
        assert!(!is_valid(Op::READ, transfer::PAGES, 0, b"", &[0; DIGEST_LEN - 1]));
    }

    #[test]
    fn staged_chunks_are_limited_to_a_mebibyte() {
        static CHUNK: [u8; CHUNK_LEN_MAX] = [0; CHUNK_LEN_MAX];
        let is_accepted = |before: &u64| is_valid(Op::STAGE, 0, *before, b"", &CHUNK);
        let chunks = (0..100).take_while(is_accepted).count() + 1;
        assert_eq!(chunks, (1usize << 20).div_ceil(CHUNK_LEN_MAX));
    }

    #[test]
    fn rejects_arguments_that_no_system_call_produces() {
        assert!(is_valid(Op::OPEN, 2, open::PLAIN, b"", b""));
        let wrong = [
            (Op::OPEN, 0o10_000_000, open::PLAIN),
            (Op::OPEN, 0, 4),
            (Op::TRUNCATE, 0, 1 << 63),
            (Op::CHMOD, 0, 0o40_000),
            (Op::MKNOD, 0, 0o120_777),
            (Op::RENAME, 3, 0),
            (Op::LOCK, lock::TYPE, 0),
            (Op::WRITE, transfer::PAGES | transfer::APPEND, 0),
            (Op::MAP, 0, map::RENEW),
            (Op::STAGE, 0, 0),
            (Op::PROTECTED, protected::FIFOS + 1, 1),
            (Op::PROTECTED, protected::FIFOS, 0),
            (Op(0), 0, 0),
        ];
        for (op, flags, first) in wrong {
            assert!(!is_valid(op, flags, first, b"a", b"b"), "{op:?} {flags} {first}");
        }
    }
}
