//! The messages that save a proxy socket its round trips.

use zerocopy::little_endian::{U16, U32, U64};
use zerocopy::{transmute, FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned};

use super::split;
use crate::error::DecodeError;
use crate::id::FileId;

/// As `arg1` of [`Op::SOCKET`](super::file::Op::SOCKET): the requester understands [`Ready`].
pub const WANTS_READY: u64 = 1;

/// The state of a socket. A [`Reply`](super::file::Reply) may follow. Without one, it is an event
/// after which the receiver's poll stays registered. Server to client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Ready {
    /// The socket.
    pub file: FileId,
    /// The ready events, as a `poll` mask.
    pub mask: u32,
    /// The receiver's proxy is its only user, so nobody else can undo these events.
    pub is_exclusive: bool,
    /// A [`Verb::Begin`] is likely to succeed.
    pub offers_lease: bool,
}

#[derive(FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned)]
#[repr(C)]
struct ReadyWire {
    file: U64,
    mask: U32,
    is_exclusive: u8,
    offers_lease: u8,
}

fn flag(byte: u8) -> Result<bool, DecodeError> {
    match byte {
        0 | 1 => Ok(byte == 1),
        _ => Err(DecodeError::value("flag")),
    }
}

impl Ready {
    /// The encoded length.
    pub const LEN: usize = 14;

    /// Encodes the header.
    #[must_use]
    pub fn encode(&self) -> [u8; Self::LEN] {
        transmute!(ReadyWire {
            file: U64::new(self.file.0),
            mask: U32::new(self.mask),
            is_exclusive: self.is_exclusive.into(),
            offers_lease: self.offers_lease.into(),
        })
    }

    /// Decodes the header, and returns the remaining bytes too.
    ///
    /// # Errors
    /// The length or a field is invalid.
    pub fn decode(bytes: &[u8]) -> Result<(Self, &[u8]), DecodeError> {
        let (wire, rest): (&ReadyWire, _) = split(bytes)?;
        let ready = Self {
            file: FileId(wire.file.get()),
            mask: wire.mask.get(),
            is_exclusive: flag(wire.is_exclusive)?,
            offers_lease: flag(wire.offers_lease)?,
        };
        Ok((ready, rest))
    }
}

/// Identifies a lease on a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct LeaseId {
    /// The socket.
    pub file: FileId,
    /// The proxy's node never uses a number twice.
    pub number: u64,
}

/// What a [`Record`] says.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verb {
    /// To the holder: asks for the lease. The answer is a `Push` or a `Recall`.
    Begin,
    /// To the holder: the program has read `count` more bytes, and has sent the data.
    Use,
    /// To the holder: the lease is over.
    End,
    /// To the holder: drops a reference to the file, in order with the earlier records.
    Close,
    /// To the proxy: a copy of the next received bytes, and credit to send `count` more.
    Push,
    /// To the proxy: the lease is refused, or has to end.
    Recall,
}

/// One of the records that make up a message about leased connections.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Record<'a> {
    /// What it says.
    pub verb: Verb,
    /// The lease.
    pub lease: LeaseId,
    /// A number of bytes, as the verb defines.
    pub count: usize,
    /// In a `Push`: the socket has received more than has been pushed.
    pub has_more: bool,
    /// At most [`CHUNK_LEN_MAX`](crate::limits::CHUNK_LEN_MAX) bytes of the stream.
    pub data: &'a [u8],
}

#[derive(FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned)]
#[repr(C)]
struct RecordWire {
    file: U64,
    number: U64,
    count: U32,
    data_len: U16,
    verb: u8,
    has_more: u8,
}

impl<'a> Record<'a> {
    /// The encoded length without the data.
    pub const LEN: usize = 24;

    /// A record without a count or data.
    #[must_use]
    pub const fn new(verb: Verb, lease: LeaseId) -> Self {
        Self { verb, lease, count: 0, has_more: false, data: &[] }
    }

    /// Encodes the header, which the data follows.
    #[must_use]
    pub fn encode(&self) -> [u8; Record::LEN] {
        transmute!(RecordWire {
            file: U64::new(self.lease.file.0),
            number: U64::new(self.lease.number),
            count: U32::new(u32::try_from(self.count).unwrap_or(u32::MAX)),
            data_len: U16::new(u16::try_from(self.data.len()).unwrap_or(u16::MAX)),
            verb: match self.verb {
                Verb::Begin => 1,
                Verb::Use => 2,
                Verb::End => 3,
                Verb::Close => 4,
                Verb::Push => 5,
                Verb::Recall => 6,
            },
            has_more: self.has_more.into(),
        })
    }

    /// Decodes the first record, and returns the remaining bytes too.
    ///
    /// # Errors
    /// The length or a field is invalid.
    pub fn decode(bytes: &'a [u8]) -> Result<(Self, &'a [u8]), DecodeError> {
        let (wire, rest): (&RecordWire, _) = split(bytes)?;
        let (data, rest) =
            rest.split_at_checked(wire.data_len.get().into()).ok_or(DecodeError::Truncated)?;
        let verb = match wire.verb {
            1 => Verb::Begin,
            2 => Verb::Use,
            3 => Verb::End,
            4 => Verb::Close,
            5 => Verb::Push,
            6 => Verb::Recall,
            _ => return Err(DecodeError::value("verb")),
        };
        let lease = LeaseId { file: FileId(wire.file.get()), number: wire.number.get() };
        let count = usize::try_from(wire.count.get()).map_err(|_| DecodeError::value("count"))?;
        Ok((Self { verb, lease, count, has_more: flag(wire.has_more)?, data }, rest))
    }
}
