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
    pub fn add(&mut self, fragment: Part) -> bool {
        if self.count != fragment.count {
            *self = Self { count: fragment.count, have: 0 };
        }
        self.have |= fragment.bit();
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
    fn completes_when_every_fragment_has_arrived() {
        let mut reassembly = Gather::new();
        assert!(!reassembly.add(part(2, 3)));
        assert!(!reassembly.add(part(2, 3)), "a duplicate");
        assert!(!reassembly.add(part(0, 3)));
        assert!(reassembly.add(part(1, 3)));
        assert!(Gather::new().add(part(0, 1)));
    }

    #[test]
    fn restarts_when_the_fragment_count_changes() {
        let mut reassembly = Gather::new();
        assert!(!reassembly.add(part(0, 3)));
        assert!(!reassembly.add(part(1, 3)));
        assert!(!reassembly.add(part(2, 4)));
        assert!(!reassembly.add(part(0, 4)));
        assert!(!reassembly.add(part(1, 4)));
        assert!(reassembly.add(part(3, 4)));
    }
}
