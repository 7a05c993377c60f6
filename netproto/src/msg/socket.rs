//! Operations on a socket of another node. They are the data of a remote file request or reply
//! whose operation is [`Op::SOCKET`](super::file::Op::SOCKET).

use alloc::{collections::TryReserveError, vec::Vec};

use zerocopy::little_endian::{I32, U16, U32, U64};
use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned};

use super::{fs::GROUPS_MAX, split};
use crate::error::DecodeError;
use crate::limits::CHUNK_LEN_MAX;

/// The size of `struct sockaddr_storage`.
pub const NAME_LEN_MAX: usize = 128;
/// The longest path of a working directory.
pub const CWD_LEN_MAX: usize = 4096;
/// The maximum length of a message's control data.
pub const CONTROL_LEN_MAX: usize = 1024;
/// The most data in one request or reply, and so the size of the largest datagram.
pub const DATA_LEN_MAX: usize = 48 << 10;
/// The most open files that one message can pass.
pub const FILES_MAX: usize = 128;

const _: () = assert!(
    size_of::<Header>()
        + GROUPS_MAX * size_of::<U32>()
        + FILES_MAX * size_of::<PassedFile>()
        + NAME_LEN_MAX
        + CWD_LEN_MAX
        + CONTROL_LEN_MAX
        + DATA_LEN_MAX
        <= CHUNK_LEN_MAX
);

/// A socket operation. Numbers are never reused.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Action(pub u16);

impl Action {
    /// Arguments: family, type and protocol. The request names no file. The reply is as for
    /// [`Self::ACCEPT`].
    pub const CREATE: Self = Self(1);
    /// Binds it to the name.
    pub const BIND: Self = Self(2);
    /// Connects it to the name.
    pub const CONNECT: Self = Self(3);
    /// Argument: the backlog.
    pub const LISTEN: Self = Self(4);
    /// The reply has the new socket as its only file, its [`Status`](super::file::Status) as data,
    /// and the peer's address as name.
    pub const ACCEPT: Self = Self(5);
    /// Argument: whether the peer's address is wanted instead of its own. The reply has the name.
    pub const NAME: Self = Self(6);
    /// Argument: `SHUT_*`.
    pub const SHUTDOWN: Self = Self(7);
    /// Arguments: level and option. The data is the value.
    pub const SET_OPTION: Self = Self(8);
    /// Arguments: level, option, and whether the caller's length is invalid. The reply has the
    /// value. A positive result is the room that the value would have needed.
    pub const GET_OPTION: Self = Self(9);
    /// Argument: the command. Request and reply have the structure that it points to.
    pub const IOCTL: Self = Self(10);
    /// Arguments: `MSG_*`, and whether this continues a send. Returns the number of bytes sent.
    pub const SEND: Self = Self(11);
    /// Arguments: `MSG_*`, the bytes that the call has received so far, and flags. The result is
    /// the length of the message, which may exceed that of the reply's data. The reply has
    /// `MSG_WAITALL` if the total is below `SO_RCVLOWAT`.
    ///
    /// Flag 1 says that the proxy asks again if it needs more. With flag 2 or 4, the request fails
    /// with `EREMOTE` and consumes nothing if the reply would lack part of the datagram or of the
    /// control data, respectively.
    pub const RECEIVE: Self = Self(12);
    /// Sends the data that `MSG_MORE` has held back.
    pub const FLUSH: Self = Self(13);
    /// Arguments: the mode, owner and group of its inode. -1 leaves one unchanged.
    pub const SET_ATTRIBUTES: Self = Self(14);
    /// The reply's data is the little-endian file ID of a Unix socket's peer, if one proxy on the
    /// requesting node is that socket's only user. Otherwise, and in release 0.3.0, this fails.
    pub const LOCAL_PEER: Self = Self(15);
}

/// The fixed part of a request or reply. A reply uses only `flags`.
#[derive(
    Debug,
    Clone,
    Copy,
    Default,
    PartialEq,
    Eq,
    FromBytes,
    IntoBytes,
    KnownLayout,
    Immutable,
    Unaligned,
)]
#[repr(C)]
pub struct Fields {
    /// An [`Action`].
    pub action: U16,
    /// The caller's umask.
    pub umask: U16,
    /// The caller's job.
    pub job: U32,
    /// The caller's file system user.
    pub uid: U32,
    /// The caller's file system group.
    pub gid: U32,
    /// The caller's effective capabilities.
    pub caps: U64,
    /// The arguments of the action.
    pub args: [I32; 3],
    /// In a reply, the `MSG_*` flags of a received message. In a request, the caller's PID in the
    /// job or 0.
    pub flags: U32,
    /// The most data that the reply may have.
    pub data_room: U16,
    /// The most control data that the reply may have. Files count as in `SCM_RIGHTS`.
    pub control_room: U16,
}

#[derive(FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned)]
#[repr(C)]
struct Header {
    fields: Fields,
    /// The sizes in bytes of the groups, the files, the name, the directory and the control data.
    lens: [U16; 5],
}

/// An open file that a message passes.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned,
)]
#[repr(C)]
pub struct PassedFile {
    /// The slot of the node that has it.
    pub holder: U32,
    /// Its `O_*` flags.
    pub flags: U32,
    /// Its ID on that node.
    pub file: U64,
    /// In a reply: a file of the replying node that keeps this one available. The requester owns a
    /// reference to it.
    pub kept: U64,
}

/// A request or a reply.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Message<'a> {
    /// The fixed part.
    pub fields: Fields,
    /// The caller's supplementary groups.
    pub groups: &'a [U32],
    /// The files of `SCM_RIGHTS`, or a new socket.
    pub files: &'a [PassedFile],
    /// A socket address.
    pub name: &'a [u8],
    /// The caller's working directory, if the name is a relative path. If the third argument is
    /// set, it is the path that the name resolves to instead, or that of its directory for a bind.
    pub cwd: &'a [u8],
    /// Control messages other than `SCM_RIGHTS`.
    pub control: &'a [u8],
    /// The payload, or the value of an option or ioctl.
    pub data: &'a [u8],
}

impl<'a> Message<'a> {
    /// The action of a request.
    #[must_use]
    pub fn action(&self) -> Action {
        Action(self.fields.action.get())
    }

    /// Encodes the payload. If a part exceeds its limit, the receiver rejects them.
    ///
    /// # Errors
    /// Allocation failed.
    pub fn encode(&self) -> Result<Vec<u8>, TryReserveError> {
        let sized =
            [self.groups.as_bytes(), self.files.as_bytes(), self.name, self.cwd, self.control];
        let lens = sized.map(|part| U16::new(u16::try_from(part.len()).unwrap_or(u16::MAX)));
        let head = Header { fields: self.fields, lens };
        let parts = || [head.as_bytes()].into_iter().chain(sized).chain([self.data]);
        let mut bytes = Vec::new();
        bytes.try_reserve_exact(parts().map(<[u8]>::len).sum())?;
        parts().for_each(|part| bytes.extend_from_slice(part));
        Ok(bytes)
    }

    /// Reads a message, and checks all sizes in it.
    ///
    /// # Errors
    /// The length or a field is invalid.
    pub fn decode(bytes: &'a [u8]) -> Result<Self, DecodeError> {
        let (Header { fields, lens }, mut rest) = split(bytes)?;
        let mut next = |len: U16, max: usize, field: &'static str| {
            if usize::from(len.get()) > max {
                return Err(DecodeError::value(field));
            }
            let part;
            (part, rest) = rest.split_at_checked(len.get().into()).ok_or(DecodeError::Truncated)?;
            Ok(part)
        };
        let groups = next(lens[0], GROUPS_MAX * size_of::<U32>(), "groups")?;
        let files = next(lens[1], FILES_MAX * size_of::<PassedFile>(), "files")?;
        let name = next(lens[2], NAME_LEN_MAX, "name")?;
        let cwd = next(lens[3], CWD_LEN_MAX, "cwd")?;
        let control = next(lens[4], CONTROL_LEN_MAX, "control")?;
        if rest.len().max(fields.data_room.get().into()) > DATA_LEN_MAX {
            return Err(DecodeError::value("data"));
        }
        if usize::from(fields.control_room.get()) > CONTROL_LEN_MAX {
            return Err(DecodeError::value("control"));
        }
        Ok(Self {
            fields: *fields,
            groups: FromBytes::ref_from_bytes(groups).map_err(|_| DecodeError::value("groups"))?,
            files: FromBytes::ref_from_bytes(files).map_err(|_| DecodeError::value("files"))?,
            name,
            cwd,
            control,
            data: rest,
        })
    }
}

#[cfg(test)]
#[expect(clippy::indexing_slicing, reason = "a test may panic")]
mod tests {
    use alloc::vec;

    use super::*;

    const FILE: PassedFile = PassedFile {
        holder: U32::new(2),
        flags: U32::new(1),
        file: U64::new(7),
        kept: U64::new(9),
    };

    fn is_accepted(message: &Message<'_>) -> bool {
        let bytes = message.encode().expect("memory");
        Message::decode(&bytes).inspect(|decoded| assert_eq!(decoded, message)).is_ok()
    }

    #[test]
    fn each_part_is_accepted_up_to_its_limit() {
        let bytes = vec![5; 1 << 17];
        let (groups, files) = (vec![U32::new(3); 1 << 15], vec![FILE; 1 << 12]);
        let none = Message::default();
        for (extra, fits) in [(0, true), (1, false), (3000, false)] {
            for message in [
                Message { groups: &groups[..GROUPS_MAX + extra], ..none },
                Message { files: &files[..FILES_MAX + extra], ..none },
                Message { name: &bytes[..NAME_LEN_MAX + extra], ..none },
                Message { cwd: &bytes[..CWD_LEN_MAX + extra], ..none },
                Message { control: &bytes[..CONTROL_LEN_MAX + extra], ..none },
                Message { data: &bytes[..DATA_LEN_MAX + extra], ..none },
            ] {
                assert_eq!(is_accepted(&message), fits, "{extra} above a limit");
            }
        }
    }

    #[test]
    fn a_peer_cannot_ask_for_a_larger_reply() {
        let (none, most) = (Fields::default(), U16::MAX_VALUE);
        for fields in [Fields { data_room: most, ..none }, Fields { control_room: most, ..none }] {
            assert!(!is_accepted(&Message { fields, ..Message::default() }));
        }
    }

    #[test]
    fn a_message_that_ends_before_its_data_is_rejected() {
        let (groups, files) = (&[U32::new(3)], &[FILE]);
        let none = Message::default();
        let message = Message { groups, files, name: b"n", cwd: b"/w", control: b"ctl", ..none };
        assert!(is_accepted(&Message { data: b"data", ..message }));
        let bytes = message.encode().expect("memory");
        for len in 0..bytes.len() {
            assert_eq!(Message::decode(&bytes[..len]), Err(DecodeError::Truncated));
        }
    }
}
