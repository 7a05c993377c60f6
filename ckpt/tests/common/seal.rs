//! Repairs the checksums of an image that a test has changed.

use ckpt::image::header::HEADER_LEN;
use ckpt::image::record::RECORD_HEADER_LEN;
use netproto::wire::checksum;

pub fn seal_header(image: &mut [u8]) {
    let len = u64::try_from(image.len()).expect("small");
    image[16..24].copy_from_slice(&len.to_le_bytes());
    let sum = checksum(&[&image[..28]]);
    image[28..32].copy_from_slice(&sum.to_le_bytes());
}

pub fn record_len(image: &[u8], at: usize) -> Option<usize> {
    let len = image.get(at + 4..at + 8)?;
    let len = u32::from_le_bytes(len.try_into().expect("four bytes"));
    let end = at + RECORD_HEADER_LEN + usize::try_from(len).expect("fits");
    (end <= image.len()).then_some(end - at)
}

/// Makes all checksums right again, as an evil peer would.
pub fn seal(image: &mut [u8]) {
    let mut at = HEADER_LEN;
    while let Some(len) = record_len(image, at) {
        let mut checked = image[at..at + 8].to_vec();
        checked.extend_from_slice(&image[at + RECORD_HEADER_LEN..at + len]);
        let sum = checksum(&[&checked]);
        image[at + 8..at + 12].copy_from_slice(&sum.to_le_bytes());
        at += len;
    }
    seal_header(image);
}
