//! The stored form of a swapped-out page: either the page itself or its LZ4 compression.
//!
//! Data of exactly one page is uncompressed, and shorter data is compressed, so no flag is needed.

use kapi::mm::{compress, page::PAGE_LEN};

/// Restores a page from its stored form. Returns false if the data does not decompress, in which
/// case `page` contains garbage.
pub(super) fn decode(content: &[u8], page: &mut [u8; PAGE_LEN]) -> bool {
    match <&[u8; PAGE_LEN]>::try_from(content) {
        Ok(content) => {
            *page = *content;
            true
        }
        Err(_) => compress::decompress(content, page),
    }
}
