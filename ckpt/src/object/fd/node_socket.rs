//! The TCP, UDP and routing sockets of a whole job, other than those of its own address.
//!
//! They share ports and connections, so they are created together. The description of the first
//! one has all of them, and the others refer to it.

use alloc::collections::TryReserveError;
use alloc::vec::Vec;

use super::inet::{Inet, Role, STATE_LEN};
use super::Description;
use crate::error::{DecodeError, EncodeError, Field};
use crate::image::{Reader, Writer};

/// The most single sockets, and the most connections.
const COUNT_MAX: usize = 1 << 16;

/// One socket of the job.
#[derive(Debug, PartialEq, Eq)]
pub struct NodeSocket {
    /// `O_*`.
    pub flags: u32,
    /// Which of the set it is.
    pub place: Place,
    /// Where that set is.
    pub source: Source,
}

/// Where the sockets of a job are described.
#[derive(Debug, PartialEq, Eq)]
pub enum Source {
    /// In this description.
    Here(Set),
    /// In an earlier one, of the process with this index.
    Member(u16),
}

/// The position of a socket in a [`Set`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Place {
    /// The single socket with this index.
    Single(u32),
    /// The client of the connection with this index.
    Client(u32),
    /// The server of the connection with this index.
    Server(u32),
}

/// All sockets of a job.
#[derive(Debug, PartialEq, Eq, Default)]
pub struct Set {
    /// Those that are not an end of a live TCP connection.
    pub singles: Vec<Inet>,
    /// Those that a listener has yet to accept are in the order of its queue.
    pub connections: Vec<Connection>,
}

/// A TCP connection within one node. Each byte is in only one of the four queues of its ends.
#[derive(Debug, PartialEq, Eq)]
pub struct Connection {
    /// The end that connects.
    pub client: End,
    /// The end that is accepted.
    pub server: End,
}

/// One end of a connection.
#[derive(Debug, PartialEq, Eq)]
pub struct End {
    /// Its state.
    pub socket: Inet,
    /// Who has it.
    pub holder: Holder,
}

/// Who has an end of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Holder {
    /// A process of the job.
    Process,
    /// Nobody, because it has been closed. It may have more to send.
    Nobody,
    /// A listener of the job.
    Listener,
}

impl Connection {
    /// Joins two ends that were dumped in this order while data could still flow. Returns whether
    /// the first is the client, or `None` if it has to be dumped again.
    pub fn of(mut first: End, mut second: End) -> Result<Option<(Self, bool)>, TryReserveError> {
        if !first.settle(&second)? || !second.settle(&first)? {
            return Ok(None);
        }
        let is_client = second.holder == Holder::Listener
            || first.holder != Holder::Listener && first.socket.is_client();
        let (client, server) = if is_client { (first, second) } else { (second, first) };
        Ok(Some((Self { client, server }, is_client)))
    }

    fn is_valid(&self) -> bool {
        let (client, server) = (&self.client.socket, &self.server.socket);
        let is_end = |it: &Inet| {
            it.is_known()
                && matches!(it.role(), Role::Connecting | Role::Connection | Role::Ended)
                && !it.local().ip().is_unspecified()
        };
        is_end(client)
            && is_end(server)
            && (client.peer(), server.peer()) == (Some(server.local()), Some(client.local()))
            && self.client.holder != Holder::Listener
    }
}

impl End {
    /// Keeps only the data that the peer has yet to receive, if it ever will.
    fn settle(&mut self, peer: &Self) -> Result<bool, TryReserveError> {
        if self.holder == Holder::Nobody {
            self.socket.shut_down();
        }
        if peer.holder == Holder::Nobody || self.holder == Holder::Listener {
            self.socket.drop_unsent();
            return Ok(true);
        }
        self.socket.drop_received(&peer.socket)
    }

    fn encode(&self, out: &mut Writer) -> Result<(), EncodeError> {
        out.u8(match self.holder {
            Holder::Process => 0,
            Holder::Nobody => 1,
            Holder::Listener => 2,
        })?;
        self.socket.encode(out)
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let holder = match reader.u8()? {
            0 => Holder::Process,
            1 => Holder::Nobody,
            2 => Holder::Listener,
            _ => return Err(DecodeError::Unknown(Field::Content)),
        };
        Ok(Self { holder, socket: Inet::decode(reader)? })
    }
}

impl Set {
    /// The single sockets, and both ends of each connection.
    pub fn sockets(&self) -> impl Iterator<Item = &Inet> {
        let ends = self.connections.iter().flat_map(|it| [&it.client.socket, &it.server.socket]);
        self.singles.iter().chain(ends)
    }

    /// Like [`Self::sockets`].
    pub fn sockets_mut(&mut self) -> impl Iterator<Item = &mut Inet> {
        let ends = self
            .connections
            .iter_mut()
            .flat_map(|it| [&mut it.client.socket, &mut it.server.socket]);
        self.singles.iter_mut().chain(ends)
    }

    /// Whether every connection stays within the job. See also [`Inet::state_on_node`].
    fn is_valid(&self) -> bool {
        let is_single = |it: &Inet| !matches!(it.role(), Role::Connecting | Role::Connection);
        let has_listener = |Connection { server, .. }: &Connection| {
            let name = server.socket.local();
            server.holder != Holder::Listener
                || self.singles.iter().any(|it| it.role() == Role::Listener && it.covers(name))
        };
        self.singles.iter().all(|it| it.is_known() && is_single(it))
            && self.connections.iter().all(|it| it.is_valid() && has_listener(it))
    }

    fn encode(&self, out: &mut Writer) -> Result<(), EncodeError> {
        if !self.is_valid() {
            return Err(EncodeError::Bound(Field::Content));
        }
        out.list(&self.singles, COUNT_MAX, Field::Content, Inet::encode)?;
        out.list(&self.connections, COUNT_MAX, Field::Content, |it, out| {
            it.client.encode(out).and_then(|()| it.server.encode(out))
        })
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let singles = reader.list(COUNT_MAX, STATE_LEN, Field::Content, Inet::decode)?;
        let connections = reader.list(COUNT_MAX, 2 * STATE_LEN, Field::Content, |reader| {
            Ok(Connection { client: End::decode(reader)?, server: End::decode(reader)? })
        })?;
        Some(Self { singles, connections })
            .filter(Self::is_valid)
            .ok_or(DecodeError::Bound(Field::Content))
    }
}

impl NodeSocket {
    /// The sockets of the job, if this description has them.
    pub fn set(&self) -> Option<&Set> {
        match &self.source {
            Source::Here(set) => Some(set),
            Source::Member(_) => None,
        }
    }
}

impl Description for NodeSocket {
    fn encode(&self, out: &mut Writer) -> Result<(), EncodeError> {
        let (kind, index) = match self.place {
            Place::Single(index) => (0, index),
            Place::Client(index) => (1, index),
            Place::Server(index) => (2, index),
        };
        out.u32(self.flags)?;
        out.u8(kind)?;
        out.u32(index)?;
        match &self.source {
            Source::Here(set) => out.u8(0).and_then(|()| set.encode(out)),
            Source::Member(member) => out.u8(1).and_then(|()| out.u16(*member)),
        }
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let flags = reader.u32()?;
        let place = match (reader.u8()?, reader.u32()?) {
            (0, index) => Place::Single(index),
            (1, index) => Place::Client(index),
            (2, index) => Place::Server(index),
            _ => return Err(DecodeError::Unknown(Field::Content)),
        };
        let source = match reader.u8()? {
            0 => Source::Here(Set::decode(reader)?),
            1 => Source::Member(reader.u16()?),
            _ => return Err(DecodeError::Unknown(Field::Content)),
        };
        Ok(Self { flags, place, source })
    }

    fn settings(&self) -> Option<(u32, Option<u64>)> {
        Some((self.flags, None))
    }
}
