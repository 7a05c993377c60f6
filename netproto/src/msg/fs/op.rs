//! The operations of holonfs, and the validation of their arguments.

use super::{Found, Request, DIGEST_LEN, LOOKUPS_MAX, NAME_LEN_MAX, STAGED_MAX};
use crate::limits::CHUNK_LEN_MAX;

/// What a [`Request`] asks for. Its `args` are named in their order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Op(pub u16);

impl Op {
    /// Begins a view of (job). Gives the root's handle.
    pub const MOUNT: Self = Self(1);
    /// Ends it, with all handles and opens.
    pub const UNMOUNT: Self = Self(2);
    /// Nothing: any answer renews the right to use copies.
    pub const RENEW: Self = Self(3);
    /// Gives handles back; data: [`super::Forget`]s.
    pub const FORGET: Self = Self(4);
    /// Ends (request) as a signal would, if it [`Request::can_be_cancelled`]. It is answered all
    /// the same. Until then no lock is released by a close.
    pub const CANCEL: Self = Self(5);
    /// Gives the handle of a name; flags: 1 to trigger an automount there.
    pub const LOOKUP: Self = Self(6);
    /// Gives attributes, and tells whether the caller may do what flags say as for `access`:
    /// `MAY_*`, with `MAY_ACCESS` if that is the call.
    pub const ACCESS: Self = Self(7);
    /// Opens with flags `O_*` (how: [`open`], process). Value: of a stream, a remote file.
    pub const OPEN: Self = Self(8);
    /// Makes and opens a file with flags `O_*` (mode); without a name as `O_TMPFILE`.
    pub const CREATE: Self = Self(9);
    /// Gives a handle and an open for (remote file), and its path.
    pub const ADOPT: Self = Self(10);
    /// Value: a remote file for the open, by which another node or the home takes it over.
    pub const EXPORT: Self = Self(11);
    /// Ends an open; flags: [`lock::RELEASES`] or [`close::ORDERED`].
    pub const CLOSE: Self = Self(12);
    /// Reads at (offset); flags: [`transfer`]. A page read may carry a digest as its data. If what
    /// the home has read has that digest, the reply has the value 1 and no data.
    pub const READ: Self = Self(13);
    /// Writes at (offset) the (count) staged pieces and the data; flags: [`transfer`].
    /// Value: where it ended.
    pub const WRITE: Self = Self(14);
    /// Gives [`super::DirEntry`]s from (position) on. Value: the next one.
    pub const LIST: Self = Self(15);
    /// Asks to store through a shared mapping, until the next recall (how: [`map`]).
    pub const MAP: Self = Self(16);
    /// Gives the path of a file or directory; `ENOENT` if it was removed. Value: 1 if the view has
    /// looked it up by no other hard link.
    pub const PATH: Self = Self(17);
    /// Makes a directory, file, pipe, socket or device (mode, device).
    pub const MAKE: Self = Self(18);
    /// Makes a symbolic link to the data.
    pub const SYMLINK: Self = Self(19);
    /// Makes a link to the other handle.
    pub const LINK: Self = Self(20);
    /// Removes a name; flags: 1 for a directory's. Forgets (handle, count) first.
    pub const REMOVE: Self = Self(21);
    /// Renames to the data in the other handle; flags: `RENAME_*`. Forgets (handle, count) first.
    /// Fails with `ESTALE` if the name does not lead to (source), unless that is 0, or if both
    /// names lead to the same file and (target is unknown) is 1.
    pub const RENAME: Self = Self(22);
    /// Sets (size), by the open if there is one.
    pub const TRUNCATE: Self = Self(23);
    /// Sets (mode).
    pub const CHMOD: Self = Self(24);
    /// Sets (user, group).
    pub const CHOWN: Self = Self(25);
    /// Sets two times of (seconds, nanoseconds) each, as `utimensat`.
    pub const UTIMES: Self = Self(26);
    /// Gives a symbolic link's target.
    pub const READLINK: Self = Self(27);
    /// Gives an extended attribute; without a name, the names of all.
    pub const GET_XATTR: Self = Self(28);
    /// Sets one to the data; flags: `XATTR_*`.
    pub const SET_XATTR: Self = Self(29);
    /// Removes one.
    pub const REMOVE_XATTR: Self = Self(30);
    /// Gives the numbers of `statfs`.
    pub const STATFS: Self = Self(31);
    /// Writes to disk; flags: [`sync`].
    pub const SYNC: Self = Self(32);
    /// As `fallocate` with flags (offset, length).
    pub const ALLOCATE: Self = Self(33);
    /// Finds the end, data or a hole as flags say, from (offset).
    pub const SEEK: Self = Self(34);
    /// Locks (owner, first byte, last byte, process); flags: [`lock`]. An owner below 2^32 is a
    /// PID of the job, and is the same owner in all its views.
    pub const LOCK: Self = Self(35);
    /// A descriptor of (owner) is closed; flags: [`lock::RELEASES`].
    pub const FLUSH: Self = Self(36);
    /// Result: the `KPI_LOCKS_*` bits of the open and of what (owner) holds through it. From then
    /// on, this open keeps the owner's locks if another view closes the same file.
    pub const HAS_LOCK: Self = Self(37);
    /// Writes all file systems to disk that the view has handles in.
    pub const SYNC_ALL: Self = Self(38);
    /// Has changes by others recorded as events (serial number, `IN_*`); flags: [`watch`].
    pub const WATCH: Self = Self(39);
    /// Takes the view's [`super::Event`]s. Value: 1 if more are left.
    pub const EVENTS: Self = Self(40);
    /// Keeps the data for the open's next write, behind (count) pieces. Wants no answer.
    pub const STAGE: Self = Self(41);
    /// Fails with `EACCES` if a setting of the home is at least (level); flags: [`protected`].
    pub const PROTECTED: Self = Self(42);
    /// Looks up the names in the data, which slashes separate. Gives a [`Found`] for each.
    pub const LOOKUP_MANY: Self = Self(43);
    /// Does nothing. Its reply shows that all earlier [`close::ORDERED`] closes are complete.
    pub const BARRIER: Self = Self(44);
    /// Value: how many open files can write to it.
    pub const WRITERS: Self = Self(45);

    /// Whether it changes the names in a directory. If the request has room, the reply has the
    /// [`super::Attr`] of that directory, followed by that of the other one of a rename. Its value
    /// is the number of the last recall that was sent before their leases were granted.
    #[must_use]
    pub fn changes_names(self) -> bool {
        matches!(
            self,
            Self::CREATE | Self::MAKE | Self::SYMLINK | Self::LINK | Self::REMOVE | Self::RENAME
        )
    }
}

/// Flags of [`Op::CLOSE`].
pub mod close {
    /// The node does not wait for a reply, so later requests of the view must wait for the close.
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

/// How [`Op::MAP`] asks.
pub mod map {
    /// For an open.
    pub const OPEN: u64 = 0;
    /// For the opens that were allowed before, with no page in use.
    pub const AGAIN: u64 = 1;
}

/// What [`Op::SYNC`] writes to disk. 0 is `fsync`.
pub mod sync {
    /// As `fdatasync`.
    pub const DATA: u32 = 1;
    /// As `syncfs`.
    pub const FS: u32 = 2;
}

/// What [`Op::WATCH`] does. The serial number orders requests that workers may reorder.
pub mod watch {
    /// Records all events, if the caller may read the file.
    pub const ADD: u32 = 0;
    /// Records only the given events, or none, unless an [`ADD`] had a higher serial number.
    pub const NARROW: u32 = 1;
}

/// How [`Op::OPEN`] opens.
pub mod open {
    /// A file or directory.
    pub const PLAIN: u64 = 0;
    /// A program: nobody can write to it meanwhile.
    pub const EXEC: u64 = 1;
    /// What the node has opened by itself before, for reading.
    pub const LATE: u64 = 2;
    /// A named pipe or a device, which may wait.
    pub const STREAM: u64 = 3;
    /// `O_ACCMODE`, `O_APPEND`, `O_NONBLOCK`, `O_DSYNC`, `O_NOATIME`, `O_SYNC`.
    pub const FLAGS: u32 = 3 | 0o2000 | 0o4000 | 0o10_000 | 0o1_000_000 | 0o4_000_000;
}

/// Flags of [`Op::READ`] and [`Op::WRITE`].
pub mod transfer {
    /// For the node's page cache.
    pub const PAGES: u32 = 1;
    /// At the end of the file.
    pub const APPEND: u32 = 2;
    /// To the disk.
    pub const SYNC: u32 = 4;
}

/// Flags of [`Op::LOCK`].
pub mod lock {
    /// The bits of `F_RDLCK`, `F_WRLCK` or `F_UNLCK`.
    pub const TYPE: u32 = 3;
    /// As `flock`.
    pub const WHOLE: u32 = 4;
    /// The open owns it.
    pub const OF_OPEN: u32 = 8;
    /// Waits for it.
    pub const WAIT: u32 = 16;
    /// Only gives the one that is in the way.
    pub const TEST: u32 = 32;
    /// Of a close, which may release one.
    pub const RELEASES: u32 = 64;
}

fn is_text(text: &[u8], len_max: usize) -> bool {
    (1..=len_max).contains(&text.len()) && !text.contains(&0)
}

/// Whether it leads to something in a directory, and nowhere else.
pub(super) fn is_name(name: &[u8]) -> bool {
    is_text(name, NAME_LEN_MAX) && !name.contains(&b'/') && !matches!(name, b"." | b"..")
}

impl<'a> Request<'a> {
    /// The operation.
    #[must_use]
    pub fn op(&self) -> Op {
        Op(self.head.op.get())
    }

    /// Its numbers.
    #[must_use]
    pub fn args(&self) -> [u64; 4] {
        self.head.args.map(|arg| arg.get())
    }

    /// Whether it waits for other programs, for any time.
    #[must_use]
    pub fn waits(&self) -> bool {
        let [how, ..] = self.args();
        match self.op() {
            Op::OPEN => how == open::STREAM,
            Op::LOCK => self.head.flags.get() & lock::WAIT != 0,
            _ => false,
        }
    }

    /// Whether the home has to hear that its caller waits no more: it would change something.
    #[must_use]
    pub fn can_be_cancelled(&self) -> bool {
        let op = self.op();
        self.waits()
            || op.changes_names()
            || matches!(op, Op::WRITE | Op::TRUNCATE | Op::ALLOCATE | Op::LOCK)
            || matches!(op, Op::CHMOD | Op::CHOWN | Op::UTIMES | Op::SET_XATTR | Op::REMOVE_XATTR)
    }

    /// Whether it is a close that may release a lock.
    #[must_use]
    pub fn releases_lock(&self) -> bool {
        matches!(self.op(), Op::CLOSE | Op::FLUSH) && self.head.flags.get() == lock::RELEASES
    }

    /// Whether it is a close that later requests must not overtake.
    #[must_use]
    pub fn is_ordered_close(&self) -> bool {
        self.op() == Op::CLOSE && self.head.flags.get() == close::ORDERED
    }

    /// Whether it has to wait for earlier ordered closes. Requests that only read cannot tell
    /// whether a file is still open, and a close may be waiting for those that serve a recall.
    #[must_use]
    pub fn follows_closes(&self) -> bool {
        let op = self.op();
        let only_reads = matches!(op, Op::LOOKUP | Op::LOOKUP_MANY | Op::ACCESS | Op::READLINK)
            || matches!(op, Op::READ | Op::LIST | Op::RENEW | Op::FORGET);
        !only_reads && !self.serves_recall()
    }

    /// The names of an [`Op::LOOKUP_MANY`].
    pub fn names(&self) -> impl Iterator<Item = &'a [u8]> {
        self.data.split(|byte| *byte == b'/')
    }

    /// Whether it reads or writes pages of the node's page cache.
    #[must_use]
    pub fn is_pages(&self) -> bool {
        matches!(self.op(), Op::READ | Op::WRITE) && self.head.flags.get() == transfer::PAGES
    }

    /// Whether a receipt may depend on it. Such requests must not queue behind ordinary ones, which
    /// may be waiting for that receipt.
    #[must_use]
    pub fn serves_recall(&self) -> bool {
        match self.op() {
            Op::EVENTS | Op::PATH => true,
            Op::MAP => self.head.open.get() == 0,
            Op::WATCH => self.head.flags.get() == watch::NARROW,
            Op::WRITE => self.is_pages(),
            _ => false,
        }
    }

    /// Whether it gives no more than names and attributes.
    #[must_use]
    pub fn only_looks(&self) -> bool {
        matches!(self.op(), Op::MOUNT | Op::LOOKUP | Op::ACCESS | Op::READLINK | Op::STATFS)
            || matches!(self.op(), Op::PROTECTED | Op::LOOKUP_MANY)
    }

    /// Whether a system call could have asked so. The kernel's inner functions count on that.
    #[must_use]
    pub fn is_sound(&self) -> bool {
        let Self { head, name, data, .. } = *self;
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
                let room = usize::try_from(head.room.get()).unwrap_or(0);
                count <= LOOKUPS_MAX.min(room / size_of::<Found>()) && self.names().all(is_name)
            }
            Op::WATCH => flags <= watch::NARROW,
            Op::PROTECTED => flags <= protected::FIFOS && matches!(first, 1 | 2),
            Op::LOOKUP => is_name(name) && only(1),
            Op::ACCESS => only(0x17),
            Op::MAP => first == if has_open { map::OPEN } else { map::AGAIN },
            Op::OPEN => only(open::FLAGS) && first <= open::STREAM,
            Op::CREATE => only(open::FLAGS) && first <= 0o7777 && (name == b"" || is_name(name)),
            Op::READ if data.len() == DIGEST_LEN => flags == transfer::PAGES && is_offset(first),
            Op::READ => only(transfer::PAGES) && is_offset(first) && data.is_empty(),
            Op::STAGE => has_open && has_room(first) && data.len() == CHUNK_LEN_MAX,
            Op::WRITE if flags == transfer::PAGES => is_offset(first) && second == 0,
            Op::WRITE => only(transfer::APPEND | transfer::SYNC) && is_offset(first) && has_open,
            Op::LIST | Op::TRUNCATE => is_offset(first),
            Op::MAKE => is_name(name) && matches!(first >> 12, 0o1 | 0o2 | 0o4 | 0o6 | 0o10 | 0o14),
            Op::SYMLINK => is_name(name) && is_text(data, 4095),
            Op::LINK => is_name(name) && has_other,
            Op::REMOVE => is_name(name) && only(1),
            Op::RENAME => is_name(name) && is_name(data) && has_other && flags <= 2,
            Op::CHMOD => first <= 0o7777,
            Op::GET_XATTR => !name.contains(&0),
            Op::SET_XATTR | Op::REMOVE_XATTR => is_text(name, NAME_LEN_MAX) && only(3),
            Op::SYNC => has_open && matches!(flags, 0 | sync::DATA | sync::FS),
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
    use super::super::Head;
    use super::*;

    fn is_sound(op: Op, flags: u32, first: u64, name: &[u8], data: &[u8]) -> bool {
        let head = Head {
            op: op.0.into(),
            flags: flags.into(),
            args: [first, 0, 0, 0].map(Into::into),
            other: 1.into(),
            open: 1.into(),
            room: u32::try_from(CHUNK_LEN_MAX).expect("small").into(),
            ..Head::default()
        };
        Request { head: &head, groups: &[], name, data }.is_sound()
    }

    #[test]
    fn no_name_leads_out_of_its_directory() {
        let ops = [Op::LOOKUP, Op::CREATE, Op::MAKE, Op::SYMLINK, Op::LINK, Op::REMOVE, Op::RENAME];
        for op in ops {
            let mode = if op == Op::MAKE { 0o40_755 } else { 0 };
            assert!(is_sound(op, 0, mode, b"..a\xff\n", b"b"), "{op:?}");
            for name in [&b".."[..], b".", b"/", b"a/b", b"..\0a"] {
                assert!(!is_sound(op, 0, mode, name, b"b"), "{op:?} {name:?}");
                assert!(!is_sound(Op::RENAME, 0, 0, b"a", name), "{name:?}");
            }
        }
    }

    #[test]
    fn a_batch_of_lookups_is_bounded_and_has_only_names() {
        let batch = |names: &[u8]| is_sound(Op::LOOKUP_MANY, 0, 0, b"", names);
        let repeated = |count| b"/a".repeat(count).split_off(1);
        assert!(batch(b"a") && batch(&repeated(LOOKUPS_MAX)));
        assert!(!batch(&repeated(LOOKUPS_MAX + 1)));
        for wrong in [&b""[..], b"a/", b"a//b", b"a/..", b"./a", b"a\0"] {
            assert!(!batch(wrong), "{wrong:?}");
        }
    }

    #[test]
    fn only_a_page_read_carries_a_digest() {
        assert!(is_sound(Op::READ, transfer::PAGES, 0, b"", &[0; DIGEST_LEN]));
        assert!(!is_sound(Op::READ, 0, 0, b"", &[0; DIGEST_LEN]));
        assert!(!is_sound(Op::READ, transfer::PAGES, 0, b"", &[0; DIGEST_LEN - 1]));
    }

    #[test]
    fn staged_pieces_are_bounded_and_make_a_mebibyte() {
        static CHUNK: [u8; CHUNK_LEN_MAX] = [0; CHUNK_LEN_MAX];
        let is_taken = |before: &u64| is_sound(Op::STAGE, 0, *before, b"", &CHUNK);
        let pieces = (0..100).take_while(is_taken).count() + 1;
        assert_eq!(pieces, (1usize << 20).div_ceil(CHUNK_LEN_MAX));
    }

    #[test]
    fn what_no_system_call_passes_on_is_refused() {
        assert!(is_sound(Op::OPEN, 2, open::PLAIN, b"", b""));
        let wrong = [
            (Op::OPEN, 0o10_000_000, open::PLAIN),
            (Op::OPEN, 0, 4),
            (Op::TRUNCATE, 0, 1 << 63),
            (Op::CHMOD, 0, 0o40_000),
            (Op::MAKE, 0, 0o120_777),
            (Op::RENAME, 3, 0),
            (Op::LOCK, lock::TYPE, 0),
            (Op::WRITE, transfer::PAGES | transfer::APPEND, 0),
            (Op::MAP, 0, map::AGAIN),
            (Op::STAGE, 0, 0),
            (Op::PROTECTED, protected::FIFOS + 1, 1),
            (Op::PROTECTED, protected::FIFOS, 0),
            (Op(0), 0, 0),
        ];
        for (op, flags, first) in wrong {
            assert!(!is_sound(op, flags, first, b"a", b"b"), "{op:?} {flags} {first}");
        }
    }
}
