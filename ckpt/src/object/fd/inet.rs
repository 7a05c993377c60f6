//! TCP and UDP sockets that move with their job's address.

use super::Description;
use crate::bytes::Bytes;
use crate::error::{DecodeError, EncodeError, Field};
use crate::image::{Reader, Writer};
use crate::limits::RECORD_LEN_MAX;

/// The bytes of [`Inet::state`].
pub const STATE_LEN: usize = 164;
const OPTIONS_LEN_MAX: usize = 2048;

/// A socket. The module's `shim/kpi_address.h` defines its state and options, and validates them.
#[derive(Debug, PartialEq, Eq)]
pub struct Inet {
    /// `O_*`.
    pub flags: u32,
    /// Its addresses, its state and its sequence numbers.
    pub state: Bytes,
    /// The options that differ from those of a new socket.
    pub options: Bytes,
    /// What it has received and the program has not read.
    pub unread: Bytes,
    /// What the program has written and the peer has not acknowledged.
    pub unsent: Bytes,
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
