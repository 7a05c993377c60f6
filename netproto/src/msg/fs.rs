//! The messages of holonfs: requests that a job's home executes, and recalls of leases.
//!
//! A job has one *mount* on each client, with a matching export on the home. *Handles* identify the
//! home's files, and *open IDs* its open files. Both are valid only within their mount.

pub mod memory;
mod op;

use zerocopy::little_endian::{I64, U16, U32, U64};
use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned};

pub use op::{close, export, lock, map, open, protected, sync, transfer, watch, Op};

use super::{exact, split};
use crate::error::DecodeError;
use crate::limits::CHUNK_LEN_MAX;

/// The maximum number of supplementary groups in a request.
pub const GROUPS_MAX: usize = 512;
/// The maximum length of a file name or an extended attribute's name.
pub const NAME_LEN_MAX: usize = 255;
/// The maximum number of chunks that [`Op::STAGE`] buffers for one write.
pub const STAGED_MAX: usize = 17;
/// The maximum number of staged writes in progress per mount.
pub const STAGED_WRITES_MAX: u32 = 16;
/// The most names in one [`Op::LOOKUP_MANY`].
pub const LOOKUPS_MAX: usize = 128;
/// The length of the SHA-256 digest that an [`Op::READ`] may carry.
pub const DIGEST_LEN: usize = 32;
/// The UID of a request that the client's kernel makes on behalf of the job or the file's opener.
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
    /// The header of a [`Request`].
    pub struct RequestHeader {
        /// The request ID, or 0 if no reply is needed.
        pub request: U64,
        /// The mount ID, which the client chooses.
        pub mount: U64,
        /// The file or directory.
        pub handle: U64,
        /// A second handle, or 0.
        pub other: U64,
        /// An open ID for `handle`, or 0.
        pub open: U64,
        /// The arguments of the [`Op`].
        pub args: [U64; 4],
        /// The caller's effective capabilities.
        pub caps: U64,
        /// The caller's fsuid, or [`NO_USER`].
        pub uid: U32,
        /// The caller's fsgid.
        pub gid: U32,
        /// The flags of the [`Op`].
        pub flags: U32,
        /// The maximum length of the reply's data.
        pub reply_len_max: U32,
        /// The [`Op`].
        pub op: U16,
        /// The caller's umask.
        pub umask: U16,
        /// The number of supplementary groups after the header.
        pub groups: U16,
        /// The length of the name, which follows the groups.
        pub name_len: U16,
    }

    /// A file's attributes, as `statx` reports them on the home.
    pub struct Attr {
        /// Inode number.
        pub ino: U64,
        /// The size in bytes.
        pub size: U64,
        /// The number of 512-byte blocks allocated.
        pub blocks: U64,
        /// `STATX_ATTR_*`.
        pub attributes: U64,
        /// The `attributes` that the file system supports.
        pub attributes_mask: U64,
        /// Identifies the content of a regular file among all files of this home, in every mount.
        /// It is valid only with the lease that the same reply grants. 0 if there is none.
        pub version: U64,
        /// Times of access, modification, change and birth.
        pub seconds: [I64; 4],
        /// Their nanoseconds.
        pub nanos: [U32; 4],
        /// The type and permissions, or 0 if the reply has no attributes.
        pub mode: U32,
        /// The number of hard links.
        pub nlink: U32,
        /// Owner.
        pub uid: U32,
        /// Group.
        pub gid: U32,
        /// The file system's device.
        pub dev: U32,
        /// The device number of a device file.
        pub rdev: U32,
        /// The preferred I/O size.
        pub blksize: U32,
        /// `STATX_*`.
        pub mask: U32,
        /// [`Attr::LEASED`] and the other flags.
        pub flags: U32,
    }

    /// The header of a reply, which its data follows.
    pub struct Reply {
        /// The request ID.
        pub request: U64,
        /// The request's mount.
        pub mount: U64,
        /// The number of the last [`Recall`] that was sent before it.
        pub recalls: U64,
        /// The return value, or a negative errno.
        pub result: I64,
        /// A second result, which depends on the [`Op`].
        pub value: U64,
        /// A new reference to a handle, which the client must release with [`Op::FORGET`], or 0.
        pub handle: U64,
        /// A new open ID, which the client must close, or 0.
        pub open: U64,
        /// The number of [`LookupEntry`] items in the data. Their handles must be released too.
        pub found: U16,
        /// The attributes of `handle`, or of the request's file if that is 0.
        pub attr: Attr,
    }

    /// An item of the reply to [`Op::LOOKUP_MANY`].
    pub struct LookupEntry {
        /// The file's handle, or 0 if the home has left the name out.
        pub handle: U64,
        /// Its attributes.
        pub attr: Attr,
    }

    /// Ends a mount's lease on a file. Home to client; repeated until it is acknowledged.
    pub struct Recall {
        /// Counts all recalls from this home to this node. A repeated recall keeps its number.
        pub number: U64,
        /// The mount that holds the lease.
        pub mount: U64,
        /// The file; 0 stands for all directories, after a mount or unmount.
        pub handle: U64,
        /// Further work for the client: [`Recall::PAGES`] and the other flags.
        pub flags: U64,
    }

    /// Acknowledges recalls. Client to home.
    pub struct RecallAck {
        /// The last recall that it covers.
        pub number: U64,
        /// The mount of that recall.
        pub mount: U64,
        /// The file of that recall. [`Recall::EVENTS`] is acknowledged for the whole mount.
        pub handle: U64,
        /// The flags of [`Recall`] whose work is complete, and [`RecallAck::LEASES`].
        pub flags: U64,
    }

    /// An item of [`Op::FORGET`].
    pub struct Forget {
        /// The handle to release.
        pub handle: U64,
        /// The number of references to drop.
        pub count: U64,
    }

    /// An inotify event in the reply to [`Op::EVENTS`]. For a directory entry, the name follows.
    pub struct Event {
        /// The watched file or directory.
        pub handle: U64,
        /// `IN_*`.
        pub mask: U32,
        /// Joins the halves of a rename.
        pub cookie: U32,
        /// The length of the name.
        pub name_len: u8,
    }

    /// An item of the reply to [`Op::READDIR`]. Its name follows.
    pub struct DirEntry {
        /// Inode number.
        pub ino: U64,
        /// Its position in the directory.
        pub position: I64,
        /// `DT_*`.
        pub kind: u8,
        /// The length of the name.
        pub name_len: u8,
    }
}

/// A decoded request. Client to home.
#[derive(Debug, Clone, Copy)]
pub struct Request<'a> {
    /// The fixed fields.
    pub header: &'a RequestHeader,
    /// The caller's supplementary groups.
    pub groups: &'a [U32],
    /// The name of a file or extended attribute, if the [`Op`] takes one.
    pub name: &'a [u8],
    /// The data, if the [`Op`] takes any.
    pub data: &'a [u8],
}

fn require(is_valid: bool, field: &'static str) -> Result<(), DecodeError> {
    if is_valid {
        Ok(())
    } else {
        Err(DecodeError::value(field))
    }
}

impl<'a> Request<'a> {
    /// Splits a request into its parts. [`Request::is_valid`] checks them against the operation.
    ///
    /// # Errors
    /// A part is truncated or too long.
    pub fn decode(bytes: &'a [u8]) -> Result<Self, DecodeError> {
        let (head, rest): (&RequestHeader, _) = split(bytes)?;
        let (groups, rest) = <[U32]>::ref_from_prefix_with_elems(rest, head.groups.into())
            .map_err(|_| DecodeError::Truncated)?;
        let (name, data) =
            rest.split_at_checked(head.name_len.into()).ok_or(DecodeError::Truncated)?;
        require(groups.len() <= GROUPS_MAX, "groups")?;
        require(name.len() <= NAME_LEN_MAX, "name")?;
        require(
            usize::try_from(head.reply_len_max.get()).is_ok_and(|room| room <= CHUNK_LEN_MAX),
            "room",
        )?;
        require(data.len() <= CHUNK_LEN_MAX, "data")?;
        Ok(Self { header: head, groups, name, data })
    }
}

impl Reply {
    /// Decodes the header, and returns the data too.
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
    /// The mode bits alone do not determine access.
    pub const ACL: u32 = 1;
    /// The file is on a `noexec` mount.
    pub const NOEXEC: u32 = 2;
    /// The file can change without the home's kernel noticing, as on NFS.
    pub const FOREIGN: u32 = 4;
    /// The client may read the file without opening it on the home.
    pub const READABLE: u32 = 8;
    /// The client may cache the attributes, and the pages or entries, until a [`Recall`].
    pub const LEASED: u32 = 16;
    /// The client may cache only this directory's mode, owners and flags, until a [`Recall`].
    pub const PERMISSIONS_LEASED: u32 = 32;
    /// Symbolic links on its mount must not be followed.
    pub const NOSYMFOLLOW: u32 = 64;
    /// The file is anonymous shared memory that is used only through this mount.
    pub const MEMORY: u32 = 128;

    /// Whether the file type, size and timestamps are in range.
    #[must_use]
    pub fn is_valid(&self) -> bool {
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
    /// No lease ends. The client must fetch its inotify events.
    pub const EVENTS: u64 = 4;
    /// The home has fenced the whole mount, and fails its requests. This is not acknowledged.
    pub const REVOKED: u64 = 8;
    const KNOWN: u64 = Self::PAGES | Self::MOVED | Self::EVENTS | Self::REVOKED;

    /// Decodes and validates the payload.
    ///
    /// # Errors
    /// The length is wrong, or a flag is unknown.
    pub fn decode(bytes: &[u8]) -> Result<&Self, DecodeError> {
        let recall: &Self = exact(bytes)?;
        require(recall.flags.get() & !Self::KNOWN == 0, "flags")?;
        Ok(recall)
    }
}

impl RecallAck {
    /// The leases of all recalls up to the number have ended, in every mount of the client.
    pub const LEASES: u64 = 8;
    const KNOWN: u64 = Recall::PAGES | Recall::MOVED | Recall::EVENTS | Self::LEASES;

    /// Decodes and validates the payload.
    ///
    /// # Errors
    /// The length is wrong, or a flag is unknown.
    pub fn decode(bytes: &[u8]) -> Result<&Self, DecodeError> {
        let ack: &Self = exact(bytes)?;
        require(ack.flags.get() & !Self::KNOWN == 0, "flags")?;
        Ok(ack)
    }
}

impl Event {
    /// Decodes the first event, and returns it with its name and the remaining bytes.
    ///
    /// # Errors
    /// The event is truncated, or its name is invalid.
    pub fn decode(bytes: &[u8]) -> Result<(&Self, &[u8], &[u8]), DecodeError> {
        let (event, rest): (&Self, _) = split(bytes)?;
        let (name, rest) =
            rest.split_at_checked(event.name_len.into()).ok_or(DecodeError::Truncated)?;
        require(name.is_empty() || op::is_name(name), "name")?;
        Ok((event, name, rest))
    }
}

impl DirEntry {
    /// Set in the next position that [`Op::READDIR`] returns if the directory has no more entries.
    pub const END: u64 = 1 << 63;

    /// Decodes the first entry, and returns it with its name and the remaining bytes.
    ///
    /// # Errors
    /// The entry is truncated, or its name, position or type is invalid.
    pub fn decode(bytes: &[u8]) -> Result<(&Self, &[u8], &[u8]), DecodeError> {
        let (entry, rest): (&Self, _) = split(bytes)?;
        let (name, rest) =
            rest.split_at_checked(entry.name_len.into()).ok_or(DecodeError::Truncated)?;
        require(op::is_name(name) || matches!(name, b"." | b".."), "name")?;
        require(entry.position.get() >= 0 && entry.kind < 16, "entry")?;
        Ok((entry, name, rest))
    }
}
