//! Chooses the *hot* pages of a process, which the target fetches before it resumes the process.
//!
//! The driver reads the accessed bits after each of two consecutive periods. A page that was used
//! in both is probably needed for every request, like the stack. One that was used only once may be
//! data that the process does not return to, so it is chosen only if there are few of its kind.

use alloc::collections::TryReserveError;
use alloc::vec::Vec;

use netproto::sort;

/// One bit for each entry of a page table.
pub type Bits = [u64; 8];

/// The most page table entries of a process that are read during its freeze.
const WATCHED_MAX: u64 = 32_768;
/// Finding a page table takes about as long as reading this many entries.
const LOOKUP_COST: u64 = 32;

/// The part of a mapping that lies in one page table.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Range {
    /// The first page's number.
    pub first: u64,
    /// The number of pages.
    pub pages: u64,
    /// The pages that were used in the first period, or `None` if they were one huge page then.
    pub earlier: Option<Bits>,
    /// The pages that were used in the second period.
    pub later: Bits,
}

fn count(bits: Bits) -> u32 {
    bits.iter().map(|word| word.count_ones()).sum()
}

impl Range {
    /// The pages that were used in both periods, or in either.
    fn used(&self, in_both: bool) -> impl Iterator<Item = u64> {
        let words = self.earlier.unwrap_or(self.later).into_iter().zip(self.later);
        let words = words.map(move |(a, b)| if in_both { a & b } else { a | b });
        words.zip((self.first..).step_by(64)).filter(|(word, _)| *word != 0).flat_map(
            |(word, first)| (0..64).filter(move |at| word >> at & 1 != 0).map(move |at| first + at),
        )
    }
}

/// After the first period, drops the least promising ranges, so that the time of the freeze does
/// not grow with the memory. Stacks and static data, which fill no page table, come first.
pub fn narrow(ranges: &mut Vec<Range>) {
    sort::by_key(ranges, |range| {
        let used = range.earlier.map_or(u32::MAX, count);
        (used == 0, range.pages, u32::MAX - used)
    });
    let mut cost = 0;
    ranges.retain(|range| {
        cost += range.pages + LOOKUP_COST;
        cost <= WATCHED_MAX
    });
}

/// Returns up to `max` hot pages in ascending order. The first of `ranges` are preferred.
///
/// # Errors
/// Allocation failed.
pub fn choose(ranges: &[Range], max: usize) -> Result<Vec<u64>, TryReserveError> {
    let used = |in_both| ranges.iter().flat_map(move |range| range.used(in_both));
    let mut pages = Vec::new();
    pages.try_reserve_exact(max)?;
    for page in used(used(false).nth(max).is_some()).take(max) {
        pages.push(page);
    }
    sort::by_key(&mut pages, |page| *page);
    Ok(pages)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn range(first: u64, earlier: Option<u64>, later: u64) -> Range {
        let bits = |word| [0, word, 0, 0, 0, 0, 0, 0];
        Range { first, pages: 512, earlier: earlier.map(bits), later: bits(later) }
    }

    #[test]
    fn pages_that_were_used_once_are_chosen_only_if_all_fit() {
        let ranges = [range(1000, Some(0b011), 0b110), range(0, None, 0b1)];
        let chosen = |max| choose(&ranges, max).expect("memory");
        assert_eq!(chosen(4), [64, 1064, 1065, 1066]);
        assert_eq!(chosen(3), [64, 1065]);
        assert_eq!(chosen(1), [1065]);
        assert!(chosen(0).is_empty());
    }

    #[test]
    fn a_large_heap_does_not_displace_the_stack() {
        let mut ranges: Vec<_> = (0..10_000).map(|at| range(at * 512, Some(at % 2), 0)).collect();
        let stack = Range { pages: 100, ..range(1 << 30, Some(1), 0) };
        let busy = range(1 << 29, Some(0xff), 0);
        ranges.extend([busy, stack]);
        narrow(&mut ranges);
        assert!(ranges.starts_with(&[stack, busy]));
        assert!(ranges.iter().all(|range| range.used(false).next().is_some()));
        assert!(ranges.iter().map(|range| range.pages).sum::<u64>() <= WATCHED_MAX);
    }
}
