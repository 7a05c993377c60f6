//! Lets the seed choose among cases that repeat an assertion. With `--soak`, all of them run.

use super::soak;

/// A part of a list that is dealt out in turn.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Share {
    /// Counted from 0. Scenarios that have different numbers get different cases.
    number: usize,
    parts: usize,
}

pub(crate) const HALF: Share = Share::new(0, 2);
pub(crate) const OTHER_HALF: Share = Share::new(1, 2);
pub(crate) const THIRD: Share = Share::new(0, 3);
pub(crate) const OTHER_THIRD: Share = Share::new(1, 3);

impl Share {
    pub(crate) const fn new(number: usize, parts: usize) -> Self {
        Self { number, parts }
    }

    /// Its cases, in their order. As many consecutive seeds as there are parts cover all cases.
    pub(crate) fn of<I: IntoIterator>(self, seed: u64, cases: I) -> impl Iterator<Item = I::Item> {
        let (first, step) = if soak::is_on() { (0, 1) } else { (self.first(seed), self.parts) };
        cases.into_iter().skip(first).step_by(step)
    }

    fn first(self, seed: u64) -> usize {
        ((seed % self.parts as u64) as usize + self.number) % self.parts
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sorted(cases: impl Iterator<Item = u32>) -> Vec<u32> {
        let mut cases = Vec::from_iter(cases);
        cases.sort_unstable();
        cases
    }

    #[test]
    fn the_shares_of_one_seed_have_each_case_once() {
        for seed in [0, 1, u64::MAX] {
            let cases = HALF.of(seed, 0..7).chain(OTHER_HALF.of(seed, 0..7));
            assert_eq!(sorted(cases), Vec::from_iter(0..7));
        }
    }

    #[test]
    fn consecutive_seeds_give_a_share_each_case_once() {
        assert_eq!(sorted((5..8).flat_map(|seed| THIRD.of(seed, 0..7))), Vec::from_iter(0..7));
    }
}
