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
const MIN_DIVISOR: u64 = 512;

/// The cap on the minimum reserve, in pages (256 MiB). The amount that a program allocates before
/// eviction catches up does not depend on total memory.
const MIN_CAP: u64 = 1 << 16;

/// The maximum reserve is total memory divided by this.
const MAX_DIVISOR: u64 = 12;

/// The cost of an anonymous refault relative to a file refault.
const ANON_COST: u64 = 2;

/// The divisor by which the excess over the minimum decays at each update. With updates every 50 to
/// 100 ms, the half-life is one to two and a half minutes. The decay is slow because an oversized
/// reserve costs less than the file refaults needed to grow it again.
const DECAY_DIVISOR: u64 = 2048;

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
    pub anon: u64,
}

/// The watermarks of available memory, in pages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Watermarks {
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
    pub fn update(
        &mut self,
        total: u64,
        available: u64,
        resident: Pages,
        refaults: Pages,
    ) -> Watermarks {
        let min = (total / MIN_DIVISOR).min(MIN_CAP);
        let max = (total / MAX_DIVISOR).max(min);
        let decay = self.pages.saturating_sub(min).div_ceil(DECAY_DIVISOR);
        let anon = refaults.anon.saturating_mul(ANON_COST).saturating_mul(resident.files);
        let anon = anon / resident.anon.max(1);
        let files = if available < self.pages { 0 } else { refaults.files };
        let kept = self.pages.saturating_sub(decay).saturating_add(files);
        let kept = kept.saturating_sub(anon);
        self.pages = kept.clamp(min, max);
        Watermarks { low: self.pages, high: self.pages.saturating_add(min) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TOTAL: u64 = 480_000;
    const MIN: u64 = TOTAL / MIN_DIVISOR;
    const MAX: u64 = TOTAL / MAX_DIVISOR;

    /// Equal numbers of file and anonymous pages.
    const EVEN: Pages = Pages { files: 20_000, anon: 20_000 };

    fn update(reserve: &mut Reserve, files: u64, anon: u64) -> u64 {
        reserve.update(TOTAL, TOTAL, EVEN, Pages { files, anon }).low
    }

    #[test]
    fn stays_minimal_without_file_refaults() {
        let mut reserve = Reserve::default();
        let marks = Watermarks { low: MIN, high: 2 * MIN };
        assert_eq!(reserve.update(TOTAL, TOTAL, EVEN, Pages::default()), marks);
        assert_eq!(update(&mut reserve, 0, 1_000), MIN, "and never smaller");
        assert_eq!(reserve.update(1 << 26, TOTAL, EVEN, Pages::default()).low, MIN_CAP);
    }

    #[test]
    fn grows_with_file_refaults() {
        let mut reserve = Reserve::default();
        update(&mut reserve, 0, 0);
        assert_eq!(update(&mut reserve, 4_096, 0), MIN + 4_096);
        assert_eq!(update(&mut reserve, 300, 150), MIN + 4_094, "anonymous refaults offset it");
        assert_eq!(update(&mut reserve, u64::MAX, 0), MAX, "but no larger than this");
        let decay = (MAX - MIN).div_ceil(DECAY_DIVISOR);
        assert_eq!(update(&mut reserve, 0, 50), MAX - decay - 100, "and is not stuck there");
    }

    #[test]
    fn refaults_are_weighted_by_resident_pages() {
        let refaults = Pages { files: 1_000, anon: 1_000 };
        let raised = MIN + 4_096;
        let decay = 4_096 / DECAY_DIVISOR;
        let after = |resident| {
            let mut reserve = Reserve::default();
            update(&mut reserve, 0, 0);
            update(&mut reserve, 4_096, 0);
            reserve.update(TOTAL, TOTAL, resident, refaults).low + decay
        };
        let resident = |files, anon| Pages { files, anon };
        assert_eq!(after(EVEN), raised - 1_000, "two for one");
        assert_eq!(after(resident(10_000, 20_000)), raised, "as much for each");
        assert_eq!(after(resident(10_000, 40_000)), raised + 500, "files are used more");
        assert_eq!(after(resident(20_000, 10_000)), raised - 3_000, "anonymous pages are");
        assert_eq!(after(resident(10_000, 0)), MIN + decay, "no sample yet");
        assert_eq!(after(resident(u64::MAX, 1)), MIN + decay);
    }

    #[test]
    fn does_not_grow_until_it_is_reached() {
        let mut reserve = Reserve::default();
        let refaults = Pages { files: 500, anon: 0 };
        assert_eq!(reserve.update(TOTAL, 0, EVEN, refaults).low, MIN);
        assert_eq!(reserve.update(TOTAL, MIN - 1, EVEN, refaults).low, MIN);
        assert_eq!(reserve.update(TOTAL, MIN, EVEN, refaults).low, MIN + 500);
        assert_eq!(reserve.update(TOTAL, MIN, EVEN, refaults).low, MIN + 499);
    }

    #[test]
    fn decays_to_the_minimum() {
        let mut reserve = Reserve::default();
        update(&mut reserve, u64::MAX, 0);
        let mut falls = core::iter::from_fn(|| Some(update(&mut reserve, 0, 0))).take(20_000);
        let half = falls.position(|low| low <= MIN.midpoint(MAX)).expect("it falls");
        assert!((1_000..2_000).contains(&half), "{half} calls");
        assert!(falls.any(|low| low == MIN));
    }

    #[test]
    fn scales_with_total_memory() {
        let mut reserve = Reserve::default();
        update(&mut reserve, u64::MAX, 0);
        let marks = reserve.update(TOTAL / 4, TOTAL, EVEN, Pages::default());
        assert_eq!(marks.low, TOTAL / 4 / MAX_DIVISOR);
        let nothing = reserve.update(0, 0, EVEN, Pages { files: 9, anon: 0 });
        assert_eq!(nothing, Watermarks { low: 0, high: 0 });
    }
}
