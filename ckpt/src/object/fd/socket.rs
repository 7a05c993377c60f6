//! Unix socket pairs whose ends are both in the tree.

use alloc::vec::Vec;

use super::{Description, Earlier};
use crate::bytes::Bytes;
use crate::error::{DecodeError, EncodeError, Field};
use crate::image::{Reader, Writer};
use crate::limits::SHARED_LEN_MAX;

/// `SOCK_STREAM`, `SOCK_DGRAM` and `SOCK_SEQPACKET`.
pub(super) const TYPES: [u32; 3] = [1, 2, 5];
/// Stands for a timeout that is not set.
const NO_TIMEOUT: u64 = u64::MAX;

/// A socket pair. As a description, it stands for its first end.
#[derive(Debug, PartialEq, Eq)]
pub struct Pair {
    /// `SOCK_*`.
    pub socket_type: u32,
    /// Its two ends.
    pub ends: Vec<End>,
}

/// The state of one end.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct End {
    /// The descriptor that its I/O signals name.
    pub fd: u32,
    /// `O_*`.
    pub flags: u32,
    /// Bit 0 is set if it is shut down for receiving, and bit 1 for sending.
    pub shutdown: u32,
    /// `SO_BUF_LOCK`.
    pub buffer_locks: u32,
    /// `SO_SNDBUF`.
    pub send_buffer: u32,
    /// `SO_RCVBUF`.
    pub receive_buffer: u32,
    /// `SO_SNDTIMEO`.
    pub send_timeout_ms: Option<u64>,
    /// `SO_RCVTIMEO`.
    pub receive_timeout_ms: Option<u64>,
    /// The process that gets its I/O signals, or 0.
    pub owner: u32,
    /// `F_SETSIG`.
    pub signal: u32,
    /// The messages that it has yet to receive, each after its length as a little-endian `u32`. The
    /// data of a stream is one message, unless it includes descriptors.
    pub unread: Bytes,
}

impl End {
    /// The unread messages.
    pub fn messages(&self) -> impl Iterator<Item = &[u8]> {
        let mut rest = &self.unread[..];
        core::iter::from_fn(move || {
            let (len, after) = rest.split_first_chunk()?;
            let message;
            (message, rest) = after.split_at_checked(u32::from_le_bytes(*len).try_into().ok()?)?;
            Some(message)
        })
    }

    fn has_whole_messages(&self) -> bool {
        self.messages().map(|it| size_of::<u32>() + it.len()).sum::<usize>() == self.unread.len()
    }

    pub(super) fn encode(&self, out: &mut Writer) -> Result<(), EncodeError> {
        let buffers = [self.buffer_locks, self.send_buffer, self.receive_buffer];
        let mut words = [self.fd, self.flags, self.shutdown].into_iter().chain(buffers);
        words.try_for_each(|word| out.u32(word))?;
        out.u64(self.send_timeout_ms.unwrap_or(NO_TIMEOUT))?;
        out.u64(self.receive_timeout_ms.unwrap_or(NO_TIMEOUT))?;
        out.u32(self.owner)?;
        out.u32(self.signal)?;
        out.string(&self.unread, SHARED_LEN_MAX, Field::Content)
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let timeout = |ms| Some(ms).filter(|ms| *ms != NO_TIMEOUT);
        let end = Self {
            fd: reader.u32()?,
            flags: reader.u32()?,
            shutdown: reader.u32()?,
            buffer_locks: reader.u32()?,
            send_buffer: reader.u32()?,
            receive_buffer: reader.u32()?,
            send_timeout_ms: timeout(reader.u64()?),
            receive_timeout_ms: timeout(reader.u64()?),
            owner: reader.u32()?,
            signal: reader.u32()?,
            unread: reader.string(SHARED_LEN_MAX, Field::Content)?,
        };
        end.has_whole_messages().then_some(end).ok_or(DecodeError::Bound(Field::Content))
    }
}

impl Pair {
    fn is_valid(&self) -> bool {
        TYPES.contains(&self.socket_type)
            && self.ends.len() == 2
            && self.ends.iter().all(End::has_whole_messages)
    }
}

impl Description for Pair {
    fn encode(&self, out: &mut Writer) -> Result<(), EncodeError> {
        if !self.is_valid() {
            return Err(EncodeError::Bound(Field::Content));
        }
        out.u32(self.socket_type)?;
        out.list(&self.ends, 2, Field::Content, End::encode)
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let socket_type = reader.u32()?;
        let pair = Self { socket_type, ends: reader.list(2, 48, Field::Content, End::decode)? };
        pair.is_valid().then_some(pair).ok_or(DecodeError::Bound(Field::Content))
    }
}

/// The second end of a pair.
#[derive(Debug, PartialEq, Eq)]
pub struct PairEnd {
    /// The description of the pair.
    pub of: Earlier,
}

impl Description for PairEnd {
    fn encode(&self, out: &mut Writer) -> Result<(), EncodeError> {
        self.of.encode(out)
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Earlier::decode(reader).map(|of| Self { of })
    }
}
