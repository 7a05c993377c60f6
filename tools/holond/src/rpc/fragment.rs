//! Splits messages between daemons into fragments that fit the transport, and reassembles them.
//!
//! ```text
//! u64 id | u8 kind | u8 zero | u16 part | u16 parts | u16 zero | u32 whole's json length | bytes
//! ```
//!
//! All fields are little-endian. The transport delivers each sender's fragments once and in order.
//! A message that violates this, because its sender restarted halfway, is dropped.

use std::collections::BTreeMap;

/// The size of a fragment including its header. The transport accepts up to 64 KiB.
pub(crate) const PART_LEN_MAX: usize = 60 << 10;
const HEADER_LEN: usize = 20;
/// The most fragments in one message, which makes 15 MiB.
const PARTS_MAX: usize = 256;
/// The limits on the number and total size of one peer's incomplete messages.
const UNFINISHED_MAX: usize = 64;
const UNFINISHED_LEN_MAX: usize = 64 << 20;
/// The most memory that is reserved for fragments that have not arrived yet.
const RESERVED_LEN_MAX: usize = 2 << 20;

/// Whether a message is a request or a reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// It expects a reply.
    Request,
    /// It answers the request with the same ID.
    Reply,
}

/// A whole message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Message {
    /// The ID that the caller chose for the request.
    pub(crate) id: u64,
    /// Whether it is a request or a reply.
    pub(crate) kind: Kind,
    /// The encoded request or reply.
    pub(crate) json: Vec<u8>,
    /// Raw data that is sent with it.
    pub(crate) blob: Vec<u8>,
}

/// Splits a message into fragments; `None` if it is too long. Each is built only when it is needed,
/// so that a large message takes no fresh memory.
pub(crate) fn cut<'a>(
    id: u64,
    kind: Kind,
    mut json: &'a [u8],
    mut blob: &'a [u8],
) -> Option<impl Iterator<Item = Vec<u8>> + 'a> {
    let parts = (json.len() + blob.len()).div_ceil(PART_LEN_MAX - HEADER_LEN).max(1);
    let parts = u16::try_from(parts).ok().filter(|_| parts <= PARTS_MAX)?;
    let json_len = u32::try_from(json.len()).ok()?;
    let kind = match kind {
        Kind::Request => 0,
        Kind::Reply => 1,
    };
    Some((0..parts).map(move |part| {
        let mut bytes = Vec::with_capacity(PART_LEN_MAX.min(HEADER_LEN + json.len() + blob.len()));
        bytes.extend_from_slice(&id.to_le_bytes());
        bytes.extend_from_slice(&[kind, 0]);
        bytes.extend_from_slice(&part.to_le_bytes());
        bytes.extend_from_slice(&parts.to_le_bytes());
        bytes.extend_from_slice(&[0, 0]);
        bytes.extend_from_slice(&json_len.to_le_bytes());
        for source in [&mut json, &mut blob] {
            let (chunk, rest) = source.split_at(source.len().min(PART_LEN_MAX - bytes.len()));
            bytes.extend_from_slice(chunk);
            *source = rest;
        }
        bytes
    }))
}

struct Unfinished {
    parts: u16,
    next: u16,
    json_len: u32,
    json: Vec<u8>,
    blob: Vec<u8>,
}

/// Reassembles the messages of one peer.
#[derive(Default)]
pub(crate) struct Reassembler {
    unfinished: BTreeMap<(u64, u8), Unfinished>,
}

impl Reassembler {
    /// Adds a fragment, and returns the message if it is now complete.
    pub(crate) fn take(&mut self, bytes: &[u8]) -> Option<Message> {
        let (header, chunk) = bytes.split_at_checked(HEADER_LEN)?;
        let id = u64::from_le_bytes(header.get(0..8)?.try_into().ok()?);
        let kind = *header.get(8)?;
        let part = u16::from_le_bytes(header.get(10..12)?.try_into().ok()?);
        let parts = u16::from_le_bytes(header.get(12..14)?.try_into().ok()?);
        let json_len = u32::from_le_bytes(header.get(16..20)?.try_into().ok()?);
        if kind > 1 || parts == 0 || usize::from(parts) > PARTS_MAX {
            return None;
        }
        let key = (id, kind);
        if part == 0 {
            if self.unfinished.len() >= UNFINISHED_MAX {
                self.unfinished.pop_first();
            }
            let expected = (usize::from(parts) * chunk.len()).saturating_sub(json_len as usize);
            let blob = Vec::with_capacity(expected.min(RESERVED_LEN_MAX));
            let fresh = Unfinished { parts, next: 0, json_len, json: Vec::new(), blob };
            self.unfinished.insert(key, fresh);
        }
        let len: usize = self.unfinished.values().map(|it| it.json.len() + it.blob.len()).sum();
        if len > UNFINISHED_LEN_MAX {
            self.unfinished.pop_first();
        }
        let message = self.unfinished.get_mut(&key)?;
        if message.next != part || message.parts != parts || message.json_len != json_len {
            self.unfinished.remove(&key);
            return None;
        }
        let (json, blob) = chunk.split_at(chunk.len().min(json_len as usize - message.json.len()));
        message.json.extend_from_slice(json);
        message.blob.extend_from_slice(blob);
        message.next += 1;
        if message.next < parts {
            return None;
        }
        let Unfinished { json, blob, .. } = self.unfinished.remove(&key)?;
        let kind = if kind == 0 { Kind::Request } else { Kind::Reply };
        (json.len() == json_len as usize).then_some(Message { id, kind, json, blob })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cut(it: &Message) -> Option<Vec<Vec<u8>>> {
        super::cut(it.id, it.kind, &it.json, &it.blob).map(Iterator::collect)
    }

    fn message(json: usize, blob: usize) -> Message {
        Message { id: 7, kind: Kind::Reply, json: vec![b'j'; json], blob: vec![b'b'; blob] }
    }

    #[test]
    fn survives_cutting() {
        for (json, blob) in [(0, 0), (10, 0), (0, 10), (PART_LEN_MAX, 3), (5, 200_000)] {
            let message = message(json, blob);
            let parts = cut(&message).expect("short enough");
            assert!(parts.iter().all(|part| part.len() <= PART_LEN_MAX));
            let mut joiner = Reassembler::default();
            let (last, others) = parts.split_last().expect("one part at least");
            assert!(others.iter().all(|part| joiner.take(part).is_none()));
            assert_eq!(joiner.take(last), Some(message));
        }
    }

    #[test]
    fn refuses_what_is_too_long() {
        assert!(cut(&message(PART_LEN_MAX * (PARTS_MAX + 1), 0)).is_none());
    }

    #[test]
    fn drops_nonsense() {
        let mut joiner = Reassembler::default();
        let parts = cut(&message(5, 200_000)).expect("short enough");
        assert!(joiner.take(&parts[1]).is_none(), "its beginning is missing");
        assert!(joiner.take(&parts[0]).is_none());
        assert!(joiner.take(&parts[2]).is_none(), "a gap");
        assert!(joiner.take(&parts[3]).is_none(), "after a gap");
        for len in 0..HEADER_LEN {
            assert!(joiner.take(&parts[0][..len]).is_none());
        }
        let mut lies = cut(&message(3, 0)).expect("short enough").remove(0);
        lies[16] = 200;
        assert!(joiner.take(&lies).is_none(), "more JSON than bytes");
        lies[12..14].copy_from_slice(&[0xff, 0xff]);
        assert!(joiner.take(&lies).is_none(), "too many parts");
    }
}
