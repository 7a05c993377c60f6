//! Comparing shared memory.

use alloc::vec::Vec;

use super::Incompatible;
use crate::bytes::Bytes;
use crate::object::contents::Content;

const PAGE_LEN: usize = 4096;

/// The pages that differ.
pub(super) fn compare(old: &[Bytes], new: &[Bytes]) -> Result<Vec<Content>, Incompatible> {
    if !old.iter().map(|bytes| bytes.len()).eq(new.iter().map(|bytes| bytes.len())) {
        return Err(Incompatible::Mappings);
    }
    let mut changed = Vec::new();
    for (of, (old, new)) in (0..).zip(old.iter().zip(new)) {
        let pages = old.chunks(PAGE_LEN).zip(new.chunks(PAGE_LEN));
        for (offset, (old, new)) in (0..).step_by(PAGE_LEN).zip(pages) {
            if old != new {
                changed.try_reserve(1)?;
                changed.push(Content { of, offset, bytes: Bytes::copy_of(new)? });
            }
        }
    }
    Ok(changed)
}
