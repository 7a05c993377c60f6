//! Memory from which a disk can read directly.

use crate::BLOCK_LEN;
use std::ops::{Deref, DerefMut};

/// Bytes that begin at a page boundary, which `O_DIRECT` may require.
#[derive(Default)]
pub struct Buffer {
    memory: Vec<u8>,
    start: usize,
    len: usize,
}

impl Buffer {
    /// Changes its length. It may have any content afterwards.
    pub fn set_len(&mut self, len: usize) {
        if self.start + len > self.memory.len() {
            self.memory = vec![0; len + BLOCK_LEN];
            let address = self.memory.as_ptr().addr();
            self.start = address.next_multiple_of(BLOCK_LEN) - address;
        }
        self.len = len;
    }

    /// Replaces its content.
    pub fn assign(&mut self, bytes: &[u8]) {
        self.set_len(bytes.len());
        self.copy_from_slice(bytes);
    }
}

impl Deref for Buffer {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.memory[self.start..][..self.len]
    }
}

impl DerefMut for Buffer {
    fn deref_mut(&mut self) -> &mut [u8] {
        &mut self.memory[self.start..][..self.len]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_stays_aligned_as_it_grows_and_shrinks() {
        let mut buffer = Buffer::default();
        assert!(buffer.is_empty());
        for len in [1, BLOCK_LEN, 2 * BLOCK_LEN + 1, 0, crate::BUFFER_LEN, 7] {
            let bytes = vec![len as u8 | 1; len];
            buffer.assign(&bytes);
            assert!(*buffer == *bytes && buffer.as_ptr().addr().is_multiple_of(BLOCK_LEN));
        }
    }
}
