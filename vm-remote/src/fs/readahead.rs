//! Decides how far the page reads of an open file are requested ahead of their use.

use core::ops::Range;

/// The length of a request.
pub const CHUNK: u64 = 60 << 10;
/// The most requests that are sent ahead for one open file.
pub const CHUNKS_MAX: u8 = 16;
/// Faults in a program's text often read two or three neighbouring ranges, and then no more.
const RUN_MIN: u64 = 16 * CHUNK;
/// A reader skips the pages that it has already.
const GAP_MAX: u64 = 4 * CHUNK;

/// The bytes that have been read in sequence.
#[derive(Default)]
pub struct Run(Range<u64>);

impl Run {
    /// Records a read, and returns whether it continues the run.
    pub fn extend(&mut self, read: Range<u64>) -> bool {
        let continues = read.start.checked_sub(self.0.end).is_some_and(|gap| gap <= GAP_MAX);
        self.0 = if continues { self.0.start..read.end } else { read };
        continues
    }

    /// The range to have in flight. It is at most half of the run, which bounds the waste.
    pub fn ahead(&self, size: u64) -> Range<u64> {
        let Range { start, end } = self.0;
        let len = match end.saturating_sub(start) {
            ..RUN_MIN => 0,
            run => (run / 2).min(u64::from(CHUNKS_MAX) * CHUNK),
        };
        end..end.saturating_add(len).min(size)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_window_grows_with_the_run_and_ends_with_the_file() {
        let mut run = Run::default();
        let windows = [0, 1, 2, 3, 4, 5, 6, 7, 8, 9].map(|step: u64| {
            let start = step * 4 * CHUNK;
            assert!(run.extend(start..start + 4 * CHUNK));
            let ahead = run.ahead(50 * CHUNK);
            (ahead.end - ahead.start) / CHUNK
        });
        assert_eq!(windows, [0, 0, 0, 8, 10, 12, 14, 16, 14, 10]);
    }

    #[test]
    fn a_seek_closes_the_window() {
        for start in [0, 99 * CHUNK, 105 * CHUNK] {
            let mut run = Run(0..100 * CHUNK);
            assert!(!run.extend(start..start + CHUNK));
            assert!(run.ahead(u64::MAX).is_empty());
        }
    }
}
