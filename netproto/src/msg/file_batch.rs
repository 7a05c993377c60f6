//! Requests about many files at once, with which a frozen process gets its proxies. They name file
//! 0.

use alloc::{collections::TryReserveError, vec::Vec};

use zerocopy::little_endian::{U32, U64};
use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned};

use super::file::{Op, Status};
use crate::error::DecodeError;
use crate::limits::CHUNK_LEN_MAX;

impl Op {
    /// Takes a reference to the file of each [`Entry`] in the data, or fails and takes none. The
    /// reply has what [`Self::OPEN_REF`] returns for each, as written by [`push_opened`].
    pub const OPEN_MANY: Self = Self(32);
    /// Like [`Self::POLL`] for each [`Entry`] in the data. The reply has the same entries with the
    /// ready events, or with [`NOT_POLLED`]. It is not ordered with the files' events.
    pub const POLL_MANY: Self = Self(33);
}

/// The most bytes of a status with its name.
const OPENED_LEN_MAX: usize = Status::LEN + 255;
/// The most entries of an [`Op::OPEN_MANY`], so that its reply fits in one message.
pub const OPEN_MAX: usize = CHUNK_LEN_MAX / (size_of::<u16>() + OPENED_LEN_MAX);
/// The most entries of an [`Op::POLL_MANY`].
pub const POLL_MAX: usize = CHUNK_LEN_MAX / size_of::<Entry>();
/// In place of the ready events: the holder will send no event for this file.
pub const NOT_POLLED: u32 = u32::MAX;

/// A file of a batch.
#[derive(Debug, Clone, Copy, FromBytes, IntoBytes, Immutable, KnownLayout, Unaligned)]
#[repr(C)]
pub struct Entry {
    /// Its ID.
    pub file: U64,
    /// A `poll` mask. An open ignores it.
    pub events: U32,
}

impl Entry {
    /// Encodes a list.
    #[must_use]
    pub fn encode_all(all: &[Self]) -> &[u8] {
        all.as_bytes()
    }

    /// Decodes a list.
    ///
    /// # Errors
    /// It ends within an entry, or has more than `max`.
    pub fn decode_all(bytes: &[u8], max: usize) -> Result<&[Self], DecodeError> {
        let all = <[Self]>::ref_from_bytes(bytes).ok();
        all.filter(|all| all.len() <= max).ok_or(DecodeError::value("entries"))
    }
}

/// Appends a status and its name to a reply, behind their length. Truncates a long name.
///
/// # Errors
/// Out of memory.
pub fn push_opened(reply: &mut Vec<u8>, opened: &[u8]) -> Result<(), TryReserveError> {
    let opened = opened.get(..OPENED_LEN_MAX).unwrap_or(opened);
    let len = u16::try_from(opened.len()).unwrap_or_default().to_le_bytes();
    reply.try_reserve(len.len() + opened.len())?;
    reply.extend_from_slice(&len);
    reply.extend_from_slice(opened);
    Ok(())
}

/// Takes the next status with its name off a reply. `None` if the reply is too short.
pub fn take_opened<'a>(reply: &mut &'a [u8]) -> Option<&'a [u8]> {
    let (len, rest) = reply.split_first_chunk()?;
    let (opened, rest) = rest.split_at_checked(u16::from_le_bytes(*len).into())?;
    *reply = rest;
    Some(opened)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_batch_with_long_names_fits_in_a_reply() {
        let mut reply = Vec::new();
        for _ in 0..OPEN_MAX {
            push_opened(&mut reply, &[7; 4096]).expect("memory");
        }
        assert!(reply.len() <= CHUNK_LEN_MAX);
        let mut rest = reply.as_slice();
        for _ in 0..OPEN_MAX {
            assert_eq!(take_opened(&mut rest), Some([7; OPENED_LEN_MAX].as_slice()));
        }
        assert!(rest.is_empty());
    }

    #[test]
    fn a_truncated_reply_is_rejected() {
        assert_eq!(take_opened(&mut [2, 0, 8, 9].as_slice()), Some([8, 9].as_slice()));
        assert_eq!(take_opened(&mut [2, 0, 8].as_slice()), None);
        assert_eq!(take_opened(&mut [2].as_slice()), None);
    }

    #[test]
    fn entries_are_whole_and_limited() {
        let bytes = [1, 0, 0, 0, 0, 0, 0, 0, 2, 0, 0, 0];
        assert_eq!(Entry::encode_all(&[Entry { file: 1.into(), events: 2.into() }]), bytes);
        assert_eq!(Entry::decode_all(&bytes, 1).map(<[_]>::len), Ok(1));
        assert!(Entry::decode_all(&bytes, 0).is_err());
        assert!(Entry::decode_all(&[0; 13], 2).is_err());
    }
}
