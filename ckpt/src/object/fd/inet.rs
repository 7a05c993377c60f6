//! TCP and UDP sockets. As a description, one moves with its job's address.

mod state;

use core::ops::Range;

pub(crate) use self::state::is_of_node;
pub use self::state::{Pending, Role};
use super::Description;
use crate::bytes::Bytes;
use crate::error::{DecodeError, EncodeError, Field};
use crate::image::{Reader, Writer};
use crate::limits::RECORD_LEN_MAX;

/// The bytes of [`Inet::state`].
pub const STATE_LEN: usize = 164;
const OPTIONS_LEN_MAX: usize = 2048;

/// A socket. The module's `shim/kpi_address.h` defines its state and options, and validates them.
#[derive(Debug, PartialEq, Eq, Default)]
pub struct Inet {
    /// `O_*`.
    pub flags: u32,
    /// Its addresses, its state and its sequence numbers.
    pub state: Bytes,
    /// The options that differ from those of a new socket.
    pub options: Bytes,
    /// What it has received and the program has not read. For a UDP socket or a listener, it is a
    /// list of datagrams or connections, which cluster version 8 ignores.
    pub unread: Bytes,
    /// What the program has written and the peer has not acknowledged.
    pub unsent: Bytes,
}

// The fields of `struct kpi_inet` that the restore of a checkpoint changes.
const PORTS: Range<usize> = 32..36;
const PEER_PORT: Range<usize> = 34..36;
const PROTOCOL: Range<usize> = 38..40;
const USER: Range<usize> = 40..44;
const GROUP: Range<usize> = 44..48;
const STATE: Range<usize> = 48..52;
const SOCKET_STATE: Range<usize> = 52..56;
const SHUTDOWN: Range<usize> = 56..57;
const IS_CONFINED: Range<usize> = 59..60;
const ERROR: Range<usize> = 60..64;
const LOCKS: Range<usize> = 68..72;
const SEND_BUFFER: Range<usize> = 72..76;
const RECEIVE_BUFFER: Range<usize> = 76..80;
const LIMIT: Range<usize> = 80..84;
const IN_FLIGHT: Range<usize> = 92..96;

impl Inet {
    fn get(&self, field: Range<usize>) -> u32 {
        let bytes = self.state.get(field).unwrap_or_default();
        bytes.iter().rfold(0, |value, byte| value << 8 | u32::from(*byte))
    }

    fn set(&mut self, field: Range<usize>, value: u32) {
        let bytes = self.state.as_mut_slice().get_mut(field).unwrap_or_default();
        bytes.iter_mut().zip(value.to_le_bytes()).for_each(|(byte, new)| *byte = new);
    }

    /// Turns a TCP connection into one that its peer has reset. Other sockets keep their ports,
    /// and lose their queues.
    pub(crate) fn reset(&mut self) {
        const IPPROTO_TCP: u32 = 6;
        const TCP_CLOSE: u32 = 7;
        const TCP_LISTEN: u32 = 10;
        const SS_UNCONNECTED: u32 = 1;
        const ECONNRESET: u32 = 104;
        const BOTH_DIRECTIONS: u32 = 3;
        let is_connection = match self.get(STATE) {
            _ if self.get(PROTOCOL) != IPPROTO_TCP => false,
            TCP_LISTEN => false,
            TCP_CLOSE => self.get(PEER_PORT) != 0 || self.get(SHUTDOWN) != 0,
            _ => true,
        };
        (self.unread, self.unsent) = Default::default();
        if !is_connection {
            return self.set(SOCKET_STATE, SS_UNCONNECTED);
        }
        [PORTS, LOCKS, IN_FLIGHT].into_iter().for_each(|field| self.set(field, 0));
        self.set(STATE, TCP_CLOSE);
        self.set(SHUTDOWN, BOTH_DIRECTIONS);
        self.set(ERROR, ECONNRESET);
    }

    /// Whether its pending error is one that programs may see. Higher ones restart system calls.
    pub(crate) fn has_valid_error(&self) -> bool {
        const ERESTARTSYS: u32 = 512;
        self.get(ERROR) < ERESTARTSYS
    }

    /// Has the module create it for this user and group, and without capabilities.
    pub(crate) fn confine(&mut self, owner: (u32, u32), buffer_max: u32, backlog_max: u32) {
        self.reset();
        self.set(IS_CONFINED, 1);
        self.set(USER, owner.0);
        self.set(GROUP, owner.1);
        self.set(SEND_BUFFER, self.get(SEND_BUFFER).min(buffer_max));
        self.set(RECEIVE_BUFFER, self.get(RECEIVE_BUFFER).min(buffer_max));
        self.set(LIMIT, self.get(LIMIT).min(backlog_max));
    }
}

impl Description for Inet {
    fn encode(&self, out: &mut Writer) -> Result<(), EncodeError> {
        out.u32(self.flags)?;
        out.string(&self.state, STATE_LEN, Field::Content)?;
        out.string(&self.options, OPTIONS_LEN_MAX, Field::Content)?;
        out.string(&self.unread, RECORD_LEN_MAX, Field::Content)?;
        out.string(&self.unsent, RECORD_LEN_MAX, Field::Content)
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self {
            flags: reader.u32()?,
            state: reader.string(STATE_LEN, Field::Content)?,
            options: reader.string(OPTIONS_LEN_MAX, Field::Content)?,
            unread: reader.string(RECORD_LEN_MAX, Field::Content)?,
            unsent: reader.string(RECORD_LEN_MAX, Field::Content)?,
        })
    }

    fn settings(&self) -> Option<(u32, Option<u64>)> {
        Some((self.flags, None))
    }
}
