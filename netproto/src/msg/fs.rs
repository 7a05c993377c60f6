//! The messages of holonfs: requests that a job's home executes, and recalls of cached data.
//!
//! A *view* is one job's mount on one node. Its *handles* name files of the home, and its *opens*
//! name open files there. Both are meaningless in any other view.

mod op;

use zerocopy::little_endian::{I64, U16, U32, U64};
use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned};

pub use op::{close, lock, map, open, protected, sync, transfer, watch, Op};

use super::{exact, split};
use crate::error::DecodeError;
use crate::limits::CHUNK_LEN_MAX;

/// Supplementary groups that a request can name.
pub const GROUPS_MAX: usize = 512;
/// Bytes of a name in a directory, or of an extended attribute.
pub const NAME_LEN_MAX: usize = 255;
/// Pieces that one write has before its last.
pub const STAGED_MAX: usize = 17;
/// Writes with such pieces that a view has under way.
pub const LONG_WRITES_MAX: u32 = 16;
/// The most names in one [`Op::LOOKUP_MANY`].
pub const LOOKUPS_MAX: usize = 128;
/// The length of the SHA-256 digest that an [`Op::READ`] may carry.
pub const DIGEST_LEN: usize = 32;
/// In place of a user: the node's kernel asks, for the job or for who opened the file.
pub const NO_USER: u32 = u32::MAX;

macro_rules! wire {
    ($($item:item)*) => {$(
        #[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
        #[derive(FromBytes, IntoBytes, Immutable, KnownLayout, Unaligned)]
        #[repr(C)]
        $item
    )*};
}

wire! {
    /// The head of a [`Request`].
    pub struct Head {
        /// Names it for the reply; 0 if none is wanted.
        pub request: U64,
        /// The view, as the node has named it.
        pub view: U64,
        /// The file or directory.
        pub handle: U64,
        /// A second one, or 0.
        pub other: U64,
        /// An open of `handle`, or 0.
        pub open: U64,
        /// As the [`Op`] says.
        pub args: [U64; 4],
        /// The caller's effective capabilities.
        pub caps: U64,
        /// Its user for files, or [`NO_USER`].
        pub uid: U32,
        /// Its group for files.
        pub gid: U32,
        /// As the [`Op`] says.
        pub flags: U32,
        /// Bytes of data that the reply may have.
        pub room: U32,
        /// The [`Op`].
        pub op: U16,
        /// The caller's.
        pub umask: U16,
        /// How many groups follow.
        pub groups: U16,
        /// Bytes of the name behind them.
        pub name_len: U16,
    }

    /// What `statx` says at home.
    pub struct Attr {
        /// Inode number.
        pub ino: U64,
        /// In bytes.
        pub size: U64,
        /// Of 512 bytes.
        pub blocks: U64,
        /// `STATX_ATTR_*`.
        pub attributes: U64,
        /// Which of these the file system knows.
        pub attributes_mask: U64,
        /// Identifies the content of a regular file among all files of this home, in every view.
        /// It is valid only with the lease that the same reply grants. 0 if there is none.
        pub version: U64,
        /// Times of access, modification, change and birth.
        pub seconds: [I64; 4],
        /// Their nanoseconds.
        pub nanos: [U32; 4],
        /// Type and permissions; 0: there are no attributes.
        pub mode: U32,
        /// Links.
        pub nlink: U32,
        /// Owner.
        pub uid: U32,
        /// Group.
        pub gid: U32,
        /// The file system's device.
        pub dev: U32,
        /// The device that it is.
        pub rdev: U32,
        /// The best length of a write.
        pub blksize: U32,
        /// `STATX_*`.
        pub mask: U32,
        /// [`Attr::GRANTED`] and the others.
        pub flags: U32,
    }

    /// The head of an answer; data follow.
    pub struct Reply {
        /// What it answers.
        pub request: U64,
        /// Of that request.
        pub view: U64,
        /// The number of the last [`Recall`] that was sent before it.
        pub recalls: U64,
        /// Negative: an errno.
        pub result: I64,
        /// A second result, as the [`Op`] says.
        pub value: U64,
        /// A handle that the node has once more and has to forget, or 0.
        pub handle: U64,
        /// An open that it has to close, or 0.
        pub open: U64,
        /// The number of [`Found`] items in the data, whose handles the node has to forget too.
        pub found: U16,
        /// Of `handle`, or else of the request's.
        pub attr: Attr,
    }

    /// An item of the reply to [`Op::LOOKUP_MANY`].
    pub struct Found {
        /// The file's handle, or 0 if the home has left the name out.
        pub handle: U64,
        /// Its attributes.
        pub attr: Attr,
    }

    /// Ends a view's lease on a file. Home to node; repeated until it is acknowledged.
    pub struct Recall {
        /// Counts all recalls from this home to this node. A repeated recall keeps its number.
        pub number: U64,
        /// The view that holds the lease.
        pub view: U64,
        /// The file; 0 stands for all directories, after a mount or unmount.
        pub handle: U64,
        /// What else the node has to do: [`Recall::PAGES`] and the other flags.
        pub flags: U64,
    }

    /// Acknowledges recalls. Node to home.
    pub struct Receipt {
        /// The last recall that it covers.
        pub number: U64,
        /// The view of that recall.
        pub view: U64,
        /// The file of that recall. [`Recall::EVENTS`] is acknowledged for all files of the view.
        pub handle: U64,
        /// The flags of [`Recall`] whose work is complete, and [`Receipt::LEASES`].
        pub flags: U64,
    }

    /// An item of [`Op::FORGET`].
    pub struct Forget {
        /// Which.
        pub handle: U64,
        /// How often the node had got it.
        pub count: U64,
    }

    /// An item of the answer to [`Op::EVENTS`]; a name follows, if it is about one in a directory.
    pub struct Event {
        /// What is watched.
        pub handle: U64,
        /// `IN_*`.
        pub mask: U32,
        /// Joins the halves of a rename.
        pub cookie: U32,
        /// Bytes of the name.
        pub name_len: u8,
    }

    /// An item of the answer to [`Op::LIST`]; its name follows.
    pub struct DirEntry {
        /// Inode number.
        pub ino: U64,
        /// Its position in the directory.
        pub position: I64,
        /// `DT_*`.
        pub kind: u8,
        /// Bytes of the name.
        pub name_len: u8,
    }
}

/// A call. Node to home.
#[derive(Debug, Clone, Copy)]
pub struct Request<'a> {
    /// Its numbers.
    pub head: &'a Head,
    /// The caller's supplementary groups.
    pub groups: &'a [U32],
    /// As the [`Op`] says.
    pub name: &'a [u8],
    /// As the [`Op`] says.
    pub data: &'a [u8],
}

fn require(is_right: bool, field: &'static str) -> Result<(), DecodeError> {
    if is_right {
        Ok(())
    } else {
        Err(DecodeError::value(field))
    }
}

impl<'a> Request<'a> {
    /// Finds its parts. Whether they fit the operation, [`Request::is_sound`] says.
    ///
    /// # Errors
    /// A part is cut off or too long.
    pub fn decode(bytes: &'a [u8]) -> Result<Self, DecodeError> {
        let (head, rest): (&Head, _) = split(bytes)?;
        let (groups, rest) = <[U32]>::ref_from_prefix_with_elems(rest, head.groups.into())
            .map_err(|_| DecodeError::Truncated)?;
        let (name, data) =
            rest.split_at_checked(head.name_len.into()).ok_or(DecodeError::Truncated)?;
        require(groups.len() <= GROUPS_MAX, "groups")?;
        require(name.len() <= NAME_LEN_MAX, "name")?;
        require(usize::try_from(head.room.get()).is_ok_and(|room| room <= CHUNK_LEN_MAX), "room")?;
        require(data.len() <= CHUNK_LEN_MAX, "data")?;
        Ok(Self { head, groups, name, data })
    }
}

impl Reply {
    /// Reads head and data.
    ///
    /// # Errors
    /// Wrong length, or an errno that only the kernel may see.
    pub fn decode(bytes: &[u8]) -> Result<(&Self, &[u8]), DecodeError> {
        let (head, data): (&Self, _) = split(bytes)?;
        require(head.result.get() > -512, "result")?;
        require(data.len() <= CHUNK_LEN_MAX, "data")?;
        Ok((head, data))
    }
}

impl Attr {
    /// The mode does not tell who may do what.
    pub const ACL: u32 = 1;
    /// Its mount runs no programs.
    pub const NOEXEC: u32 = 2;
    /// Its file system may change without a word to the home's kernel.
    pub const FOREIGN: u32 = 4;
    /// The view may read it without an open.
    pub const READABLE: u32 = 8;
    /// The view may keep these attributes, and the file's pages or names, until a [`Recall`].
    pub const GRANTED: u32 = 16;
    /// Of a directory it may keep mode, owners and flags alone, until a [`Recall`].
    pub const RIGHTS: u32 = 32;
    /// Symbolic links on its mount must not be followed.
    pub const NOSYMFOLLOW: u32 = 64;
    /// It is shared memory without a name, which nobody outside the view uses.
    pub const MEMORY: u32 = 128;

    /// Whether a file can have them.
    #[must_use]
    pub fn is_sound(&self) -> bool {
        matches!(self.mode.get() >> 12, 0o1 | 0o2 | 0o4 | 0o6 | 0o10 | 0o12 | 0o14)
            && i64::try_from(self.size.get()).is_ok()
            && self.nanos.iter().all(|nanos| nanos.get() < 1_000_000_000)
    }
}

impl Recall {
    /// The node has cached pages, which it must write back, unmap and drop.
    pub const PAGES: u64 = 1;
    /// The file or directory was renamed or removed.
    pub const MOVED: u64 = 2;
    /// No lease ends. The view has to fetch its inotify events.
    pub const EVENTS: u64 = 4;
    /// The home has fenced the whole view, and fails its requests. This is not acknowledged.
    pub const REVOKED: u64 = 8;
    const KNOWN: u64 = Self::PAGES | Self::MOVED | Self::EVENTS | Self::REVOKED;

    /// Reads it.
    ///
    /// # Errors
    /// Wrong length, an unknown flag.
    pub fn decode(bytes: &[u8]) -> Result<&Self, DecodeError> {
        let recall: &Self = exact(bytes)?;
        require(recall.flags.get() & !Self::KNOWN == 0, "flags")?;
        Ok(recall)
    }
}

impl Receipt {
    /// The leases of all recalls up to the number have ended, in every view of the node.
    pub const LEASES: u64 = 8;
    const KNOWN: u64 = Recall::PAGES | Recall::MOVED | Recall::EVENTS | Self::LEASES;

    /// Reads it.
    ///
    /// # Errors
    /// Wrong length, an unknown flag.
    pub fn decode(bytes: &[u8]) -> Result<&Self, DecodeError> {
        let receipt: &Self = exact(bytes)?;
        require(receipt.flags.get() & !Self::KNOWN == 0, "flags")?;
        Ok(receipt)
    }
}

impl Event {
    /// The first of a list, its name, and the rest.
    ///
    /// # Errors
    /// It is cut off, or no file has such a name.
    pub fn decode(bytes: &[u8]) -> Result<(&Self, &[u8], &[u8]), DecodeError> {
        let (event, rest): (&Self, _) = split(bytes)?;
        let (name, rest) =
            rest.split_at_checked(event.name_len.into()).ok_or(DecodeError::Truncated)?;
        require(name.is_empty() || op::is_name(name), "name")?;
        Ok((event, name, rest))
    }
}

impl DirEntry {
    /// With the position behind the entries of an answer: the directory ends there.
    pub const END: u64 = 1 << 63;

    /// The first of a list, its name, and the rest.
    ///
    /// # Errors
    /// It is cut off, or no directory can have it.
    pub fn decode(bytes: &[u8]) -> Result<(&Self, &[u8], &[u8]), DecodeError> {
        let (entry, rest): (&Self, _) = split(bytes)?;
        let (name, rest) =
            rest.split_at_checked(entry.name_len.into()).ok_or(DecodeError::Truncated)?;
        require(op::is_name(name) || matches!(name, b"." | b".."), "name")?;
        require(entry.position.get() >= 0 && entry.kind < 16, "entry")?;
        Ok((entry, name, rest))
    }
}
