//! The encoding of a long list of ranges, which typically takes 2 bytes for each instead of 16.
//!
//! ```text
//! marker   u32, all ones
//! count    u32
//! ranges   for each, the distance from the end of the previous one and the length, in LEB128
//! ```
//!
//! The marker stands in the place of a plain list's count. A reader of cluster version 9 therefore
//! refuses the image, whereas it would skip a new field and lose the pages.

use alloc::vec::Vec;

use super::PageRange;
use crate::error::{DecodeError, EncodeError, Field};
use crate::image::{Reader, Writer};

const MARKER: u32 = u32::MAX;
/// Set in each byte of a number but the last.
const MORE: u8 = 0x80;
const INVALID: DecodeError = DecodeError::Bound(Field::Pagemap);

/// Encodes ascending ranges. They are packed if there are more than `plain_max`.
pub(super) fn encode(
    ranges: &[PageRange],
    plain_max: usize,
    out: &mut Writer,
) -> Result<(), EncodeError> {
    if ranges.len() <= plain_max {
        return super::encode(ranges, plain_max, out);
    }
    out.u32(MARKER)?;
    let mut end = 0;
    out.list(ranges, usize::MAX, Field::Pagemap, |range, out| {
        let gap = range.start.checked_sub(end).ok_or(EncodeError::Bound(Field::Pagemap))?;
        end = range.end();
        put_number(gap, out)?;
        put_number(range.count, out)
    })
}

pub(super) fn decode(
    reader: &mut Reader<'_>,
    plain_max: usize,
) -> Result<Vec<PageRange>, DecodeError> {
    if reader.clone().u32()? != MARKER {
        return super::decode(reader, plain_max);
    }
    reader.u32()?;
    let mut end: u64 = 0;
    let ranges = reader.list(usize::MAX, 2, Field::Pagemap, |reader| {
        let start = end.checked_add(take_number(reader)?).ok_or(INVALID)?;
        let range = PageRange { start, count: take_number(reader)? };
        end = range.end();
        Ok(range)
    })?;
    (ranges.len() > plain_max).then_some(ranges).ok_or(INVALID)
}

/// Skips a list of either form, and returns its length.
pub(super) fn skip(reader: &mut Reader<'_>) -> Result<usize, DecodeError> {
    const PLAIN_LEN: usize = 16;
    if reader.clone().u32()? != MARKER {
        let count = reader.count(usize::MAX, PLAIN_LEN, Field::Pagemap)?;
        return reader.raw(count * PLAIN_LEN).map(|_| count);
    }
    reader.u32()?;
    let count = reader.count(usize::MAX, 2, Field::Pagemap)?;
    (0..2 * count).try_for_each(|_| take_number(reader).map(drop))?;
    Ok(count)
}

fn put_number(mut number: u64, out: &mut Writer) -> Result<(), EncodeError> {
    loop {
        let [low, ..] = number.to_le_bytes();
        number >>= 7;
        if number == 0 {
            return out.u8(low);
        }
        out.u8(low | MORE)?;
    }
}

/// Reads a number of up to 63 bits, which must be in its shortest form.
fn take_number(reader: &mut Reader<'_>) -> Result<u64, DecodeError> {
    let mut number = 0;
    for shift in (0..63).step_by(7) {
        let byte = reader.u8()?;
        number |= u64::from(byte & !MORE) << shift;
        if byte & MORE == 0 {
            return (byte != 0 || shift == 0).then_some(number).ok_or(INVALID);
        }
    }
    Err(INVALID)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Decodes a packed list of one range with these bytes.
    fn one(bytes: &[u8], plain_max: usize) -> Result<Vec<PageRange>, DecodeError> {
        let list = [&[0xff, 0xff, 0xff, 0xff, 1, 0, 0, 0], bytes].concat();
        decode(&mut Reader::new(&list), plain_max)
    }

    #[test]
    fn the_encoding_is_stable() {
        let ranges = [PageRange { start: 0, count: 127 }, PageRange { start: 427, count: 128 }];
        let mut out = Writer::new();
        encode(&ranges, 1, &mut out).expect("memory");
        let bytes = out.into_bytes();
        assert_eq!(bytes, [0xff, 0xff, 0xff, 0xff, 2, 0, 0, 0, 0, 127, 0xac, 2, 0x80, 1]);
        assert_eq!(decode(&mut Reader::new(&bytes), 1).expect("valid"), ranges);
        assert_eq!(super::super::decode(&mut Reader::new(&bytes), 1 << 18), Err(INVALID));
    }

    #[test]
    fn what_no_encoder_writes_is_rejected() {
        assert!(one(&[5, 1], 0).is_ok());
        assert_eq!(one(&[5, 1], 1), Err(INVALID), "it fits a plain list");
        assert_eq!(one(&[0x85, 0, 1], 0), Err(INVALID), "a padded number");
        assert_eq!(one(&[0xff; 20], 0), Err(INVALID), "an endless number");
        assert_eq!(one(&[5, 0x81], 0), Err(DecodeError::Truncated));
        assert_eq!(decode(&mut Reader::new(&[0xff; 99]), 0), Err(DecodeError::Truncated));
    }
}
