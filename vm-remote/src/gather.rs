//! Tracks the reassembly of a page that arrives in several datagrams.

use netproto::piece::Part;

/// The fragments received so far. Reassembly restarts if the fragment count changes, which happens
/// because a retransmitted request is answered in shorter datagrams.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Gather {
    count: u8,
    have: u8,
}

impl Gather {
    /// Starts with no fragments.
    #[must_use]
    pub const fn new() -> Self {
        Self { count: 0, have: 0 }
    }

    /// Records a fragment that the caller has copied, and returns whether the page is complete.
    pub fn add(&mut self, part: Part) -> bool {
        if self.count != part.count {
            *self = Self { count: part.count, have: 0 };
        }
        self.have |= part.bit();
        self.have.count_ones() >= u32::from(self.count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn part(number: u8, count: u8) -> Part {
        Part { number, count }
    }

    #[test]
    fn is_whole_when_each_came_once() {
        let mut gather = Gather::new();
        assert!(!gather.add(part(2, 3)));
        assert!(!gather.add(part(2, 3)), "a duplicate");
        assert!(!gather.add(part(0, 3)));
        assert!(gather.add(part(1, 3)));
        assert!(Gather::new().add(part(0, 1)));
    }

    #[test]
    fn parts_of_different_cuts_are_not_counted_together() {
        let mut gather = Gather::new();
        assert!(!gather.add(part(0, 3)));
        assert!(!gather.add(part(1, 3)));
        assert!(!gather.add(part(2, 4)));
        assert!(!gather.add(part(0, 4)));
        assert!(!gather.add(part(1, 4)));
        assert!(gather.add(part(3, 4)));
    }
}
