//! The messages that forward operations from a proxy file to the node that holds the open file.

use zerocopy::little_endian::{I32, I64, U16, U32, U64};
use zerocopy::{transmute, FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned};

use super::{check_zero, exact, split, Kind};
use crate::error::DecodeError;
use crate::id::{FileId, RequestId};
use crate::limits::CHUNK_LEN_MAX;

/// A file operation. Numbers are never reused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Op(pub u16);

impl Op {
    /// Takes a reference for the client. The reply has a [`Status`], followed by the file's name.
    pub const OPEN_REF: Self = Self(1);
    /// Reads `arg0` bytes at offset `arg1`, or at the file position for `u64::MAX`. Returns the
    /// count and the data. With [`Flags::NOWAIT`], it returns `-EAGAIN` instead of blocking.
    pub const READ: Self = Self(2);
    /// Writes the data at offset `arg1`, as for [`Self::READ`]. Returns the count.
    pub const WRITE: Self = Self(3);
    /// Returns the ready events among `arg0`. An [`Event`] follows when others become ready.
    pub const POLL: Self = Self(4);
    /// Runs the ioctl `arg0`. An integer argument is in `arg1`. A structure is passed as the data
    /// of the request and the reply. For `FIONREAD`, `arg1` is the job of the caller.
    pub const IOCTL: Self = Self(5);
    /// Seeks by the signed offset `arg0` with whence `arg1`. Returns the new position.
    pub const LSEEK: Self = Self(6);
    /// `fsync`, or `fdatasync` if `arg0` is 1.
    pub const FSYNC: Self = Self(7);
    /// The reply has a [`Status`].
    pub const FSTAT: Self = Self(8);
    /// An operation on a socket. The data of request and reply is a [`super::socket::Message`].
    pub const SOCKET: Self = Self(9);
    /// For file 0: the parent of a process. `arg0` = its job in the upper half, its PID in the
    /// lower. Result: a PID.
    pub const PARENT: Self = Self(10);
    // Cluster version 8 used 11, which must not be reused.
    /// For file 0: the controlling terminal of a surrogate. `arg0` as for [`Self::PARENT`]. The
    /// data of the reply is a [`Terminal`].
    pub const TERMINAL: Self = Self(12);
    /// Likewise: makes the group `arg1` of the surrogate's node the foreground group.
    pub const SET_FOREGROUND: Self = Self(13);
    /// Likewise for the group `arg1` of the tree that the surrogate stands for.
    pub const DELEGATE_FOREGROUND: Self = Self(14);
    /// Likewise: sends `SIGTTIN` or `SIGTTOU` (`arg1`) to the rest of the surrogate's group.
    pub const STOP_GROUP: Self = Self(15);
    /// For file 0: by how many ns the tick counter is ahead of the monotonic clock
    /// of the job in the upper half of `arg0`. The data of the reply is a little-endian `i64`.
    pub const TICKS: Self = Self(48);
    /// Executes the [`Control`] `arg0` with the argument `arg1`.
    pub const CONTROL: Self = Self(16);
    /// Opens the file again with the flags `arg0`, and serves the new open file under the unused ID
    /// `arg1`. The reply is that of [`Self::OPEN_REF`].
    pub const REOPEN: Self = Self(17);
    /// Replies once the file has been closed, if the last reference to it has been released.
    pub const AWAIT_CLOSE: Self = Self(18);
}

/// An operation that the kernel implements outside of a file's own operations.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Control(pub u32);

impl Control {
    /// Sets the status flags in the upper half of the argument to their values in the lower half.
    /// Returns all flags.
    pub const FLAGS: Self = Self(1);
    /// As `F_GETPIPE_SZ`.
    pub const PIPE_SIZE: Self = Self(2);
    /// As `F_SETPIPE_SZ`, without privileges.
    pub const RESIZE_PIPE: Self = Self(3);
    /// Returns how many bytes a pipe can take at once, or `-EPIPE`.
    pub const PIPE_ROOM: Self = Self(4);
    /// The data of the reply begins with a `struct stat` of x86-64.
    pub const STAT: Self = Self(5);
    /// The same with a `struct statfs`.
    pub const STATFS: Self = Self(6);
}

/// A controlling terminal.
#[derive(Debug, Clone, Copy, FromBytes, IntoBytes, Immutable, KnownLayout, Unaligned)]
#[repr(C)]
pub struct Terminal {
    /// Its device number.
    pub device: U32,
    /// The session that it controls.
    pub session: U32,
    /// Its foreground process group.
    pub foreground: U32,
    /// The slot of its node.
    pub holder: u8,
    /// 1 if it has `TOSTOP` set.
    pub stops_writers: u8,
}

impl Terminal {
    /// As `arg1` of [`Op::TERMINAL`]: reply only after the masters that were released earlier have
    /// been closed.
    pub const AFTER_CLOSES: u32 = 1;
    /// Stands for the process group of the surrogate, which may have another ID on the body's node.
    pub const SURROGATES_GROUP: u32 = u32::MAX;
}

/// The process that sends a signal.
#[derive(Debug, Clone, Copy, FromBytes, IntoBytes, Immutable, KnownLayout, Unaligned)]
#[repr(C)]
pub struct Sender {
    /// Its real user ID.
    pub uid: U32,
    /// Its effective user ID.
    pub euid: U32,
    /// 1 if it has `CAP_KILL`.
    pub may_signal_all: U32,
}

/// The flags of a [`Request`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Flags(pub u16);

impl Flags {
    /// The operation must not block.
    pub const NOWAIT: Self = Self(1);
    /// It must not block if the open file has `O_NONBLOCK`.
    pub const AS_FILE: Self = Self(2);

    /// Whether all flags of `other` are set.
    #[must_use]
    pub const fn has(self, other: Self) -> bool {
        self.0 & other.0 == other.0
    }
}

/// The header of a request, which its data follows. Client to server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Request {
    /// The ID that the reply and a [`Cancel`] refer to.
    pub request: RequestId,
    /// The operation.
    pub op: Op,
    /// The server rejects unknown flags.
    pub flags: Flags,
    /// The file.
    pub file: FileId,
    /// First argument.
    pub arg0: u64,
    /// Second argument.
    pub arg1: u64,
}

#[derive(FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned)]
#[repr(C)]
struct RequestWire {
    request: U64,
    file: U64,
    arg0: U64,
    arg1: U64,
    op: U16,
    flags: U16,
    zero: [u8; 4],
}

impl Request {
    /// The message kind.
    pub const KIND: Kind = Kind::FILE_REQUEST;
    /// The encoded length of the header.
    pub const LEN: usize = 40;

    /// Encodes the header.
    #[must_use]
    pub fn encode(&self) -> [u8; Self::LEN] {
        transmute!(RequestWire {
            request: U64::new(self.request.0),
            file: U64::new(self.file.0),
            arg0: U64::new(self.arg0),
            arg1: U64::new(self.arg1),
            op: U16::new(self.op.0),
            flags: U16::new(self.flags.0),
            zero: [0; 4],
        })
    }

    /// Decodes and validates the header, and returns the data too.
    ///
    /// # Errors
    /// The length or a field is invalid.
    pub fn decode(bytes: &[u8]) -> Result<(Self, &[u8]), DecodeError> {
        let (wire, data): (&RequestWire, _) = split(bytes)?;
        check_zero(&wire.zero)?;
        if data.len() > CHUNK_LEN_MAX {
            return Err(DecodeError::value("data"));
        }
        let header = Self {
            request: RequestId(wire.request.get()),
            op: Op(wire.op.get()),
            flags: Flags(wire.flags.get()),
            file: FileId(wire.file.get()),
            arg0: wire.arg0.get(),
            arg1: wire.arg1.get(),
        };
        Ok((header, data))
    }
}

/// The header of a reply, which its data follows. Server to client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Reply {
    /// The request.
    pub request: RequestId,
    /// The return value, or a negative errno.
    pub result: i64,
}

#[derive(FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned)]
#[repr(C)]
struct ReplyWire {
    request: U64,
    result: I64,
}

impl Reply {
    /// The message kind.
    pub const KIND: Kind = Kind::FILE_REPLY;
    /// The encoded length of the header.
    pub const LEN: usize = 16;

    /// Encodes the header.
    #[must_use]
    pub fn encode(&self) -> [u8; Self::LEN] {
        transmute!(ReplyWire { request: U64::new(self.request.0), result: I64::new(self.result) })
    }

    /// Decodes and validates the header, and returns the data too.
    ///
    /// # Errors
    /// The length is wrong, or the result is negative but not an errno.
    pub fn decode(bytes: &[u8]) -> Result<(Self, &[u8]), DecodeError> {
        let (wire, data): (&ReplyWire, _) = split(bytes)?;
        if data.len() > CHUNK_LEN_MAX {
            return Err(DecodeError::value("data"));
        }
        if wire.result.get() < -ERRNO_MAX {
            return Err(DecodeError::value("result"));
        }
        let header = Self { request: RequestId(wire.request.get()), result: wire.result.get() };
        Ok((header, data))
    }
}

/// Largest errno of Linux.
const ERRNO_MAX: i64 = 4095;

/// The attributes that a proxy file copies from the real file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Status {
    /// The file type, as the module numbers it. Numbers are never reused.
    pub kind: u32,
    /// `st_mode`.
    pub mode: u32,
    /// Owner.
    pub uid: u32,
    /// Group.
    pub gid: u32,
    /// `st_rdev`. For a socket, its family in the upper half and its type in the lower.
    pub rdev: u32,
    /// `st_dev`.
    pub dev: u32,
    /// The number of hard links.
    pub nlink: u32,
    /// The preferred I/O size.
    pub blksize: u32,
    /// Inode number.
    pub ino: u64,
    /// The size in bytes. For a socket, 1 if it may have an address that others cannot bind.
    pub size: i64,
}

#[derive(FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned)]
#[repr(C)]
struct StatusWire {
    words: [U32; 8],
    ino: U64,
    size: I64,
}

impl Status {
    /// The encoded length.
    pub const LEN: usize = 48;

    /// Encodes the payload.
    #[must_use]
    pub fn encode(&self) -> [u8; Self::LEN] {
        let words = [
            self.kind,
            self.mode,
            self.uid,
            self.gid,
            self.rdev,
            self.dev,
            self.nlink,
            self.blksize,
        ];
        transmute!(StatusWire {
            words: words.map(U32::new),
            ino: U64::new(self.ino),
            size: I64::new(self.size),
        })
    }

    /// Decodes the status, and returns the remaining bytes too.
    ///
    /// # Errors
    /// Too short, or a negative size.
    pub fn decode(bytes: &[u8]) -> Result<(Self, &[u8]), DecodeError> {
        let (wire, rest): (&StatusWire, _) = split(bytes)?;
        if wire.size.get() < 0 {
            return Err(DecodeError::value("size"));
        }
        let [kind, mode, uid, gid, rdev, dev, nlink, blksize] = wire.words.map(U32::get);
        let status = Self {
            kind,
            mode,
            uid,
            gid,
            rdev,
            dev,
            nlink,
            blksize,
            ino: wire.ino.get(),
            size: wire.size.get(),
        };
        Ok((status, rest))
    }
}

/// Interrupts a blocked request, which still gets a reply. Client to server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Cancel {
    /// The request.
    pub request: RequestId,
    /// The request's file.
    pub file: FileId,
}

#[derive(FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned)]
#[repr(C)]
struct CancelWire {
    request: U64,
    file: U64,
}

impl Cancel {
    /// The message kind.
    pub const KIND: Kind = Kind::FILE_CANCEL;
    /// The encoded length.
    pub const LEN: usize = 16;

    /// Encodes the payload.
    #[must_use]
    pub fn encode(&self) -> [u8; Self::LEN] {
        transmute!(CancelWire { request: U64::new(self.request.0), file: U64::new(self.file.0) })
    }

    /// Decodes and validates the payload.
    ///
    /// # Errors
    /// Wrong length.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let wire: &CancelWire = exact(bytes)?;
        Ok(Self { request: RequestId(wire.request.get()), file: FileId(wire.file.get()) })
    }
}

/// The sender's references to a file changed by `delta`. Client to server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Ref {
    /// The file.
    pub file: FileId,
    /// The change, which is never zero.
    pub delta: i32,
}

#[derive(FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned)]
#[repr(C)]
struct RefWire {
    file: U64,
    delta: I32,
    zero: [u8; 4],
}

impl Ref {
    /// The message kind.
    pub const KIND: Kind = Kind::FILE_REF;
    /// The encoded length.
    pub const LEN: usize = 16;

    /// Encodes the payload.
    #[must_use]
    pub fn encode(&self) -> [u8; Self::LEN] {
        transmute!(RefWire {
            file: U64::new(self.file.0),
            delta: I32::new(self.delta),
            zero: [0; 4],
        })
    }

    /// Decodes and validates the payload.
    ///
    /// # Errors
    /// Wrong length or padding, or a delta of zero.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let wire: &RefWire = exact(bytes)?;
        check_zero(&wire.zero)?;
        if wire.delta.get() == 0 {
            return Err(DecodeError::value("delta"));
        }
        Ok(Self { file: FileId(wire.file.get()), delta: wire.delta.get() })
    }
}

/// A file that was polled became ready. Server to client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Event {
    /// The file.
    pub file: FileId,
    /// The ready events, as a `poll` mask.
    pub mask: u32,
}

#[derive(FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned)]
#[repr(C)]
struct EventWire {
    file: U64,
    mask: U32,
    zero: [u8; 4],
}

impl Event {
    /// The message kind.
    pub const KIND: Kind = Kind::FILE_EVENT;
    /// The encoded length.
    pub const LEN: usize = 16;

    /// Encodes the payload.
    #[must_use]
    pub fn encode(&self) -> [u8; Self::LEN] {
        transmute!(EventWire {
            file: U64::new(self.file.0),
            mask: U32::new(self.mask),
            zero: [0; 4],
        })
    }

    /// Decodes and validates the payload.
    ///
    /// # Errors
    /// Wrong length or padding.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let wire: &EventWire = exact(bytes)?;
        check_zero(&wire.zero)?;
        Ok(Self { file: FileId(wire.file.get()), mask: wire.mask.get() })
    }
}
