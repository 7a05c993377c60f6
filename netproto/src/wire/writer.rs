//! A bounds-checked cursor for writing little-endian fields into a fixed buffer.

/// There is no room for the field; nothing of it was written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Full;

/// Writes fields to the front of a buffer.
#[derive(Debug)]
pub struct Writer<'a> {
    buffer: &'a mut [u8],
    used: usize,
}

impl<'a> Writer<'a> {
    /// Writes into `buffer`.
    #[must_use]
    pub fn new(buffer: &'a mut [u8]) -> Self {
        Self { buffer, used: 0 }
    }

    /// Bytes written.
    #[must_use]
    pub const fn len(&self) -> usize {
        self.used
    }

    /// Whether nothing was written.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.used == 0
    }

    /// The remaining capacity in bytes.
    #[must_use]
    pub fn room(&self) -> usize {
        self.buffer.len().saturating_sub(self.used)
    }

    /// Reduces the capacity by `len`, to account for data that is sent from another buffer.
    ///
    /// # Errors
    /// [`Full`] if fewer than `len` bytes remain.
    pub fn shrink(&mut self, len: usize) -> Result<(), Full> {
        let left = self.room().checked_sub(len).ok_or(Full)?;
        let end = self.used.checked_add(left).ok_or(Full)?;
        self.buffer = core::mem::take(&mut self.buffer).get_mut(..end).unwrap_or_default();
        Ok(())
    }

    /// Appends bytes.
    ///
    /// # Errors
    /// [`Full`] if they do not fit.
    pub fn bytes(&mut self, bytes: &[u8]) -> Result<(), Full> {
        let end = self.used.checked_add(bytes.len()).ok_or(Full)?;
        let place = self.buffer.get_mut(self.used..end).ok_or(Full)?;
        place.copy_from_slice(bytes);
        self.used = end;
        Ok(())
    }

    /// A 16-bit number.
    ///
    /// # Errors
    /// [`Full`] when it does not fit.
    pub fn u16(&mut self, value: u16) -> Result<(), Full> {
        self.bytes(&value.to_le_bytes())
    }

    /// A 32-bit number.
    ///
    /// # Errors
    /// [`Full`] when it does not fit.
    pub fn u32(&mut self, value: u32) -> Result<(), Full> {
        self.bytes(&value.to_le_bytes())
    }

    /// A 64-bit number.
    ///
    /// # Errors
    /// [`Full`] when it does not fit.
    pub fn u64(&mut self, value: u64) -> Result<(), Full> {
        self.bytes(&value.to_le_bytes())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::Reader;

    #[test]
    fn round_trips() {
        let mut buffer = [0xaa; 16];
        let mut w = Writer::new(&mut buffer);
        w.bytes(&[1]).and_then(|()| w.u16(2)).and_then(|()| w.u32(3)).expect("fits");
        w.u64(4).expect("fits");
        assert_eq!((w.len(), w.room()), (15, 1));
        assert_eq!(w.u16(5), Err(Full));
        assert_eq!(w.len(), 15);
        let mut r = Reader::new(&buffer);
        assert_eq!((r.u8(), r.u16(), r.u32(), r.u64()), (Ok(1), Ok(2), Ok(3), Ok(4)));
        assert_eq!(r.remaining(), 1);
    }

    #[test]
    fn shrinking_reduces_the_capacity() {
        let mut buffer = [0xaa; 8];
        let mut w = Writer::new(&mut buffer);
        w.u16(1).and_then(|()| w.shrink(3)).expect("fits");
        assert_eq!((w.len(), w.room()), (2, 3));
        assert_eq!(w.shrink(4), Err(Full));
        assert_eq!(w.u32(2), Err(Full));
        w.bytes(&[2; 3]).expect("fits");
        assert_eq!(w.shrink(0), Ok(()));
        assert_eq!(buffer, [1, 0, 2, 2, 2, 0xaa, 0xaa, 0xaa]);
    }
}
