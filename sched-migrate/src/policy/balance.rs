//! Choosing the node for a placed exec: the one with the fewest running programs for its weight.

use core::cmp::Reverse;

use netproto::Slot;

/// A node that could run the program.
#[derive(Debug, Clone, Copy)]
pub struct Candidate {
    /// The node.
    pub slot: Slot,
    /// Its share of the work. A node with weight 0 is never chosen.
    pub weight: u16,
    /// Placeable programs that the choosing node has running on it.
    pub running: u32,
}

/// Picks the least loaded candidate.
///
/// The local node wins a tie, because another node must first read the program over the network.
/// The new program is not counted into the load, so all idle nodes tie whatever their weights, and
/// a single compiler always runs where it was started.
pub fn choose(candidates: impl Iterator<Item = Candidate>, own: Slot) -> Option<Slot> {
    let rank = |it: &Candidate| {
        let load = (u64::from(it.running) << 16) / u64::from(it.weight);
        (load, it.slot != own, Reverse(it.weight))
    };
    candidates.filter(|it| it.weight > 0).min_by_key(rank).map(|it| it.slot)
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec::Vec;

    /// The nodes that get `count` programs, none of which exits, when node 1 chooses.
    fn spread(weights: [u16; 3], count: usize) -> Vec<usize> {
        let (mut running, own) = ([0; 3], Slot::new(1).expect("a slot"));
        let next = || {
            let all = Slot::all().zip(weights).zip(running);
            let all = all.map(|((slot, weight), running)| Candidate { slot, weight, running });
            let chosen = choose(all, own)?.index();
            *running.get_mut(chosen)? += 1;
            Some(chosen)
        };
        core::iter::from_fn(next).take(count).collect()
    }

    #[test]
    fn the_local_node_wins_ties() {
        assert_eq!(spread([100; 3], 6), [1, 0, 2, 1, 0, 2]);
        assert_eq!(spread([100, 50, 200], 3), [1, 2, 0], "the caller lowers the local weight");
    }

    #[test]
    fn work_is_spread_by_weight() {
        let chosen = spread([300, 0, 100], 40);
        assert_eq!([0, 1, 2].map(|n| chosen.iter().filter(|it| **it == n).count()), [30, 0, 10]);
        assert!(spread([0; 3], 1).is_empty());
    }
}
