//! The byte ranges of a message that have been received.
//!
//! Invariant: `runs[..len]` are ascending, not empty, and do not touch.

use super::inbox::FragmentResult;
use crate::limits::BYTE_RANGES_MAX;

#[derive(Debug, Clone, Copy)]
pub(crate) struct ByteRanges {
    runs: [(u32, u32); BYTE_RANGES_MAX],
    len: usize,
}

impl ByteRanges {
    pub(crate) const fn new() -> Self {
        Self { runs: [(0, 0); BYTE_RANGES_MAX], len: 0 }
    }

    fn runs(&self) -> &[(u32, u32)] {
        self.runs.get(..self.len).unwrap_or_default()
    }

    /// Adds the nonempty range `start..end`. It is refused if there would be more than
    /// `BYTE_RANGES_MAX` ranges, which regular fragmentation never causes.
    pub(crate) fn add(&mut self, start: usize, end: usize) -> FragmentResult {
        let (Ok(start), Ok(end)) = (u32::try_from(start), u32::try_from(end)) else {
            return FragmentResult::Refused;
        };
        // Merge all ranges that overlap or touch the new one.
        let first = self.runs().iter().take_while(|run| run.1 < start).count();
        let touching = self.runs().iter().skip(first).take_while(|run| run.0 <= end);
        let (mut low, mut high, mut count) = (start, end, 0_usize);
        for run in touching {
            if run.0 <= start && end <= run.1 {
                return FragmentResult::Duplicate;
            }
            (low, high) = (low.min(run.0), high.max(run.1));
            count = count.saturating_add(1);
        }
        if count == 0 {
            if self.len >= BYTE_RANGES_MAX {
                return FragmentResult::Refused;
            }
            self.len = self.len.saturating_add(1);
            if let Some(tail) = self.runs.get_mut(first..self.len) {
                tail.rotate_right(1);
            }
            count = 1;
        }
        if let Some(run) = self.runs.get_mut(first) {
            *run = (low, high);
        }
        let merged = count.saturating_sub(1);
        if let Some(tail) = self.runs.get_mut(first.saturating_add(1)..self.len) {
            tail.rotate_left(merged.min(tail.len()));
        }
        self.len = self.len.saturating_sub(merged);
        FragmentResult::New
    }

    /// Whether all `len` bytes have been received.
    pub(crate) fn covers(&self, len: usize) -> bool {
        len == 0 || matches!(self.runs(), [(0, end)] if usize::try_from(*end) == Ok(len))
    }
}

#[cfg(test)]
#[expect(clippy::indexing_slicing, reason = "a test may panic")]
mod tests {
    use super::*;

    #[test]
    fn ranges_merge_in_any_order() {
        let mut x = 7_u64;
        for _ in 0..2000 {
            let mut ranges = ByteRanges::new();
            let mut got = [false; 24];
            loop {
                x = x.wrapping_mul(6364136223846793005).wrapping_add(1442695040888963407);
                let start = usize::try_from((x >> 33) % 24).unwrap_or(0);
                let end = (start + 1 + usize::try_from((x >> 50) % 5).unwrap_or(0)).min(24);
                let is_known = got[start..end].iter().all(|got| *got);
                let expected =
                    if is_known { FragmentResult::Duplicate } else { FragmentResult::New };
                assert_eq!(ranges.add(start, end), expected);
                got[start..end].fill(true);
                assert_eq!(ranges.covers(24), got.iter().all(|got| *got));
                if ranges.covers(24) {
                    break;
                }
            }
        }
    }

    #[test]
    fn too_many_gaps_are_refused() {
        let mut ranges = ByteRanges::new();
        for piece in 0..BYTE_RANGES_MAX {
            assert_eq!(ranges.add(piece * 4, piece * 4 + 1), FragmentResult::New);
        }
        assert_eq!(ranges.add(1000, 1001), FragmentResult::Refused);
        assert_eq!(ranges.add(1, 4), FragmentResult::New);
        assert_eq!(ranges.add(1000, 1001), FragmentResult::New);
        assert!(!ranges.covers(1001) && ByteRanges::new().covers(0));
    }
}
