//! Reads system files as text, although they may contain arbitrary bytes.
//!
//! A byte that is not valid UTF-8 becomes a backslash and three octal digits, as in the kernel's
//! mount tables.

use std::fs;
use std::io::{self, Read};
use std::path::Path;

/// Reads a whole file. Invalid bytes in one line do not affect the other lines.
pub(crate) fn read(path: impl AsRef<Path>) -> io::Result<String> {
    read_bytes(path).map(|bytes| escape_invalid(&bytes))
}

/// Reads a file in `/proc`. It reports no size, so `fs::read` would begin with several small reads.
pub(crate) fn read_bytes(path: impl AsRef<Path>) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::with_capacity(16 << 10);
    // `take` also avoids the queries for the size and the position.
    fs::File::open(path)?.take(u64::MAX).read_to_end(&mut bytes).map(|_| bytes)
}

fn escape_invalid(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        text += chunk.valid();
        for byte in chunk.invalid() {
            text += &format!("\\{byte:03o}");
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn odd_bytes_cost_no_line() {
        let path = tempfile::NamedTempFile::new().expect("created").into_temp_path();
        fs::write(&path, b"# f\xfcr alle\n/srv *(ro)\n").expect("written");
        assert_eq!(read(&path).expect("read"), "# f\\374r alle\n/srv *(ro)\n");
    }
}
