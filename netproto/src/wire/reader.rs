//! A bounds-checked cursor for reading little-endian fields.

use crate::error::DecodeError;

/// Reads fields sequentially from a slice. A failed read does not advance the cursor.
#[derive(Debug, Clone, Copy)]
pub struct Reader<'a> {
    rest: &'a [u8],
}

impl<'a> Reader<'a> {
    /// Reads from `bytes`.
    #[must_use]
    pub const fn new(bytes: &'a [u8]) -> Self {
        Self { rest: bytes }
    }

    /// Bytes not read yet.
    #[must_use]
    pub const fn remaining(&self) -> usize {
        self.rest.len()
    }

    /// Whether all bytes were read.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.rest.is_empty()
    }

    /// A fixed number of bytes.
    ///
    /// # Errors
    /// [`DecodeError::Truncated`] when there are fewer.
    pub fn array<const N: usize>(&mut self) -> Result<[u8; N], DecodeError> {
        let (front, rest) = self.rest.split_first_chunk::<N>().ok_or(DecodeError::Truncated)?;
        self.rest = rest;
        Ok(*front)
    }

    /// The next `len` bytes.
    ///
    /// # Errors
    /// [`DecodeError::Truncated`] when there are fewer.
    pub fn bytes(&mut self, len: usize) -> Result<&'a [u8], DecodeError> {
        let (front, rest) = self.rest.split_at_checked(len).ok_or(DecodeError::Truncated)?;
        self.rest = rest;
        Ok(front)
    }

    /// One byte.
    ///
    /// # Errors
    /// [`DecodeError::Truncated`] at the end.
    pub fn u8(&mut self) -> Result<u8, DecodeError> {
        self.array::<1>().map(|[byte]| byte)
    }

    /// A 16-bit number.
    ///
    /// # Errors
    /// [`DecodeError::Truncated`] when there are fewer bytes.
    pub fn u16(&mut self) -> Result<u16, DecodeError> {
        self.array().map(u16::from_le_bytes)
    }

    /// A 32-bit number.
    ///
    /// # Errors
    /// [`DecodeError::Truncated`] when there are fewer bytes.
    pub fn u32(&mut self) -> Result<u32, DecodeError> {
        self.array().map(u32::from_le_bytes)
    }

    /// A 64-bit number.
    ///
    /// # Errors
    /// [`DecodeError::Truncated`] when there are fewer bytes.
    pub fn u64(&mut self) -> Result<u64, DecodeError> {
        self.array().map(u64::from_le_bytes)
    }

    /// Padding: `N` bytes that must be zero.
    ///
    /// # Errors
    /// [`DecodeError::BadValue`] when one is not.
    pub fn zeros<const N: usize>(&mut self) -> Result<(), DecodeError> {
        let mut ahead = *self;
        if ahead.array::<N>()? != [0; N] {
            return Err(DecodeError::value("padding"));
        }
        *self = ahead;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_little_endian_and_stops_at_the_end() {
        let mut r = Reader::new(&[1, 2, 0, 3, 0, 0, 0, 0xfe, 0xff]);
        assert_eq!(r.u8(), Ok(1));
        assert_eq!(r.u16(), Ok(2));
        assert_eq!(r.u32(), Ok(3));
        assert_eq!(r.u64(), Err(DecodeError::Truncated));
        assert_eq!(r.remaining(), 2);
        assert_eq!(r.bytes(2), Ok(&[0xfe, 0xff][..]));
        assert_eq!(r.u8(), Err(DecodeError::Truncated));
    }

    #[test]
    fn padding_must_be_zero() {
        assert!(Reader::new(&[0, 0, 1]).zeros::<2>().is_ok());
        assert!(Reader::new(&[0, 1]).zeros::<2>().is_err());
        assert!(Reader::new(&[0]).zeros::<2>().is_err());
    }
}
