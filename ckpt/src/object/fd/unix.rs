//! Unix sockets of a whole job, other than the plain pairs of [`super::socket`].

use alloc::vec::Vec;

use super::socket::{End, TYPES};
use super::Description;
use crate::bytes::Bytes;
use crate::error::{DecodeError, EncodeError, Field};
use crate::id::Pid;
use crate::image::{Reader, Writer};
use crate::limits::PATH_LEN_MAX;

/// The type of datagram sockets.
pub const SOCK_DGRAM: u32 = 2;
/// `sun_path`, and the zero that the kernel appends to a path.
pub(crate) const NAME_LEN_MAX: usize = 109;

/// A socket, or a connection. As a description, that stands for its first end.
#[derive(Debug, PartialEq, Eq)]
pub struct Socket {
    /// `SOCK_*`.
    pub socket_type: u32,
    /// What it is connected to.
    pub link: Link,
    /// The absolute path of the inode to which it is bound. Empty if it has none, or a deleted one.
    pub path: Bytes,
    /// The socket itself, followed by its peer for [`Link::Connection`].
    pub ends: Vec<Endpoint>,
}

/// The relation of a socket to others.
#[derive(Debug, PartialEq, Eq)]
pub enum Link {
    /// It has no peer.
    None,
    /// It accepts connections, with this limit on its backlog.
    Listener(u32),
    /// The job has the other end too, as a [`super::socket::PairEnd`].
    Connection,
    /// Its peer had this name, and has been closed.
    Closed(Bytes),
    /// It sends datagrams to this absolute path or abstract name.
    SendsTo(Bytes),
}

/// The state of one socket.
#[derive(Debug, PartialEq, Eq)]
pub struct Endpoint {
    /// Its settings and its unread data.
    pub end: End,
    /// The `sun_path` that `getsockname` returns.
    pub name: Bytes,
    /// From bit 0 on: `SO_PASSCRED`, `SO_PASSSEC`, `SO_PASSPIDFD`, `SO_PASSRIGHTS`, `SO_REUSEADDR`,
    /// `SO_KEEPALIVE`, and a pending `ECONNRESET`.
    pub options: u32,
    /// The process in `SO_PEERCRED`, or 0.
    pub peer_pid: Pid,
}

impl Endpoint {
    fn encode(&self, out: &mut Writer) -> Result<(), EncodeError> {
        self.end.encode(out)?;
        out.string(&self.name, NAME_LEN_MAX, Field::Path)?;
        out.u32(self.options)?;
        out.u32(self.peer_pid.0)
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self {
            end: End::decode(reader)?,
            name: reader.string(NAME_LEN_MAX, Field::Path)?,
            options: reader.u32()?,
            peer_pid: Pid(reader.u32()?),
        })
    }
}

impl Socket {
    fn is_valid(&self) -> bool {
        let is_datagram = self.socket_type == SOCK_DGRAM;
        let is_possible = match &self.link {
            Link::None | Link::Closed(_) => true,
            Link::Listener(_) => !is_datagram,
            // Such a socket could send to others under a name that it has not bound.
            Link::Connection => !is_datagram || self.ends.iter().all(|it| it.name.is_empty()),
            Link::SendsTo(target) => is_datagram && matches!(target.first(), Some(0 | b'/')),
        };
        is_possible
            && TYPES.contains(&self.socket_type)
            && self.ends.len() == 1 + usize::from(self.link == Link::Connection)
    }
}

impl Description for Socket {
    fn encode(&self, out: &mut Writer) -> Result<(), EncodeError> {
        if !self.is_valid() {
            return Err(EncodeError::Bound(Field::Content));
        }
        out.u32(self.socket_type)?;
        match &self.link {
            Link::None => out.u8(0),
            Link::Listener(backlog_max) => out.u8(1).and_then(|()| out.u32(*backlog_max)),
            Link::Connection => out.u8(2),
            Link::Closed(name) => {
                out.u8(3).and_then(|()| out.string(name, NAME_LEN_MAX, Field::Path))
            }
            Link::SendsTo(to) => out.u8(4).and_then(|()| out.string(to, PATH_LEN_MAX, Field::Path)),
        }?;
        out.string(&self.path, PATH_LEN_MAX, Field::Path)?;
        out.list(&self.ends, 2, Field::Content, Endpoint::encode)
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let socket = Self {
            socket_type: reader.u32()?,
            link: match reader.u8()? {
                0 => Link::None,
                1 => Link::Listener(reader.u32()?),
                2 => Link::Connection,
                3 => Link::Closed(reader.string(NAME_LEN_MAX, Field::Path)?),
                4 => Link::SendsTo(reader.string(PATH_LEN_MAX, Field::Path)?),
                _ => return Err(DecodeError::Unknown(Field::FileKind)),
            },
            path: reader.string(PATH_LEN_MAX, Field::Path)?,
            ends: reader.list(2, 60, Field::Content, Endpoint::decode)?,
        };
        socket.is_valid().then_some(socket).ok_or(DecodeError::Bound(Field::Content))
    }
}
