//! Sizes the *reserve*: the memory kept available for the page cache, and for the allocations that
//! programs make before eviction catches up.
//!
//! If the reserve is too small, the kernel drops file pages that are in use, because it can reclaim
//! nothing else. If it is too large, anonymous pages are evicted needlessly. Both errors show up as
//! refaults, which the kernel's workingset detection counts for file pages.
//!
//! Each file refault grows the reserve by one page. Each anonymous refault shrinks it by two,
//! because that page must also be sent out again, multiplied by the ratio of resident file pages to
//! anonymous pages. The ratio is needed because one page matters less to a large population, and a
//! program that cycles through more memory than exists refaults whatever it is given. The reserve
//! thus settles where the refault cost per resident page is equal for both kinds. It also decays,
//! so that past file activity does not withhold memory forever.

/// The minimum reserve is total memory divided by this.
const LEAST_PART: u64 = 512;

/// The cap on the minimum reserve, in pages (256 MiB). The amount that a program allocates before
/// eviction catches up does not depend on total memory.
const LEAST_MAX: u64 = 1 << 16;

/// The maximum reserve is total memory divided by this.
const MOST_PART: u64 = 12;

/// The cost of an anonymous refault relative to a file refault.
const OURS_WEIGHS: u64 = 2;

/// The divisor by which the excess over the minimum decays at each update. With updates every 50 to
/// 100 ms, the half-life is one to two and a half minutes. The decay is slow because an oversized
/// reserve costs less than the file refaults needed to grow it again.
const FADES_PART: u64 = 2048;

/// The reserve, in pages.
#[derive(Debug, Clone, Copy, Default)]
pub struct Reserve {
    pages: u64,
}

/// A page count for each kind of memory.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Pages {
    /// File pages.
    pub files: u64,
    /// Anonymous pages that are eligible for remote swap.
    pub ours: u64,
}

/// The watermarks of available memory, in pages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Marks {
    /// Eviction starts below this level.
    pub low: u64,
    /// Eviction continues up to this level.
    pub high: u64,
}

impl Reserve {
    /// Updates the reserve from the resident pages (`resident`) and the refaults since the last
    /// call (`refaults`), and returns the new watermarks.
    ///
    /// Refaults do not grow the reserve while `available` is below it. A higher target would not
    /// free memory any sooner, and would overshoot.
    pub fn turn(&mut self, total: u64, available: u64, resident: Pages, refaults: Pages) -> Marks {
        let min = (total / LEAST_PART).min(LEAST_MAX);
        let max = (total / MOST_PART).max(min);
        let decay = self.pages.saturating_sub(min).div_ceil(FADES_PART);
        let anon = refaults.ours.saturating_mul(OURS_WEIGHS).saturating_mul(resident.files);
        let anon = anon / resident.ours.max(1);
        let files = if available < self.pages { 0 } else { refaults.files };
        let kept = self.pages.saturating_sub(decay).saturating_add(files);
        let kept = kept.saturating_sub(anon);
        self.pages = kept.clamp(min, max);
        Marks { low: self.pages, high: self.pages.saturating_add(min) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TOTAL: u64 = 480_000;
    const LEAST: u64 = TOTAL / LEAST_PART;
    const MOST: u64 = TOTAL / MOST_PART;

    /// Equal numbers of file and anonymous pages.
    const EVEN: Pages = Pages { files: 20_000, ours: 20_000 };

    fn turn(reserve: &mut Reserve, files: u64, anon: u64) -> u64 {
        reserve.turn(TOTAL, TOTAL, EVEN, Pages { files, ours: anon }).low
    }

    #[test]
    fn stays_minimal_without_file_refaults() {
        let mut reserve = Reserve::default();
        let marks = Marks { low: LEAST, high: 2 * LEAST };
        assert_eq!(reserve.turn(TOTAL, TOTAL, EVEN, Pages::default()), marks);
        assert_eq!(turn(&mut reserve, 0, 1_000), LEAST, "and never smaller");
        assert_eq!(reserve.turn(1 << 26, TOTAL, EVEN, Pages::default()).low, LEAST_MAX);
    }

    #[test]
    fn grows_with_file_refaults() {
        let mut reserve = Reserve::default();
        turn(&mut reserve, 0, 0);
        assert_eq!(turn(&mut reserve, 4_096, 0), LEAST + 4_096);
        assert_eq!(turn(&mut reserve, 300, 150), LEAST + 4_094, "anonymous refaults offset it");
        assert_eq!(turn(&mut reserve, u64::MAX, 0), MOST, "but no larger than this");
        let decay = (MOST - LEAST).div_ceil(FADES_PART);
        assert_eq!(turn(&mut reserve, 0, 50), MOST - decay - 100, "and is not stuck there");
    }

    #[test]
    fn refaults_are_weighted_by_resident_pages() {
        let refaults = Pages { files: 1_000, ours: 1_000 };
        let raised = LEAST + 4_096;
        let decay = 4_096 / FADES_PART;
        let after = |resident| {
            let mut reserve = Reserve::default();
            turn(&mut reserve, 0, 0);
            turn(&mut reserve, 4_096, 0);
            reserve.turn(TOTAL, TOTAL, resident, refaults).low + decay
        };
        let resident = |files, anon| Pages { files, ours: anon };
        assert_eq!(after(EVEN), raised - 1_000, "two for one");
        assert_eq!(after(resident(10_000, 20_000)), raised, "as much for each");
        assert_eq!(after(resident(10_000, 40_000)), raised + 500, "files are used more");
        assert_eq!(after(resident(20_000, 10_000)), raised - 3_000, "anonymous pages are");
        assert_eq!(after(resident(10_000, 0)), LEAST + decay, "no sample yet");
        assert_eq!(after(resident(u64::MAX, 1)), LEAST + decay);
    }

    #[test]
    fn does_not_grow_until_it_is_reached() {
        let mut reserve = Reserve::default();
        let refaults = Pages { files: 500, ours: 0 };
        assert_eq!(reserve.turn(TOTAL, 0, EVEN, refaults).low, LEAST);
        assert_eq!(reserve.turn(TOTAL, LEAST - 1, EVEN, refaults).low, LEAST);
        assert_eq!(reserve.turn(TOTAL, LEAST, EVEN, refaults).low, LEAST + 500);
        assert_eq!(reserve.turn(TOTAL, LEAST, EVEN, refaults).low, LEAST + 499);
    }

    #[test]
    fn decays_to_the_minimum() {
        let mut reserve = Reserve::default();
        turn(&mut reserve, u64::MAX, 0);
        let mut falls = core::iter::from_fn(|| Some(turn(&mut reserve, 0, 0))).take(20_000);
        let half = falls.position(|low| low <= LEAST.midpoint(MOST)).expect("it falls");
        assert!((1_000..2_000).contains(&half), "{half} calls");
        assert!(falls.any(|low| low == LEAST));
    }

    #[test]
    fn scales_with_total_memory() {
        let mut reserve = Reserve::default();
        turn(&mut reserve, u64::MAX, 0);
        let marks = reserve.turn(TOTAL / 4, TOTAL, EVEN, Pages::default());
        assert_eq!(marks.low, TOTAL / 4 / MOST_PART);
        let nothing = reserve.turn(0, 0, EVEN, Pages { files: 9, ours: 0 });
        assert_eq!(nothing, Marks { low: 0, high: 0 });
    }
}
