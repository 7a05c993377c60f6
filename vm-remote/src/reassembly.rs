//! Tracks the reassembly of a page that arrives in several datagrams.

use netproto::fault_reply::Fragment;

/// The fragments received so far. Reassembly restarts if the fragment count changes, which happens
/// because a retransmitted request is answered in shorter datagrams.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Reassembly {
    count: u8,
    received: u8,
}

impl Reassembly {
    /// Starts with no fragments.
    #[must_use]
    pub const fn new() -> Self {
        Self { count: 0, received: 0 }
    }

    /// Records a fragment that the caller has copied, and returns whether the page is complete.
    pub fn add(&mut self, fragment: Fragment) -> bool {
        if self.count != fragment.count {
            *self = Self { count: fragment.count, received: 0 };
        }
        self.received |= fragment.bit();
        self.received.count_ones() >= u32::from(self.count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fragment(number: u8, count: u8) -> Fragment {
        Fragment { number, count }
    }

    #[test]
    fn completes_when_every_fragment_has_arrived() {
        let mut reassembly = Reassembly::new();
        assert!(!reassembly.add(fragment(2, 3)));
        assert!(!reassembly.add(fragment(2, 3)), "a duplicate");
        assert!(!reassembly.add(fragment(0, 3)));
        assert!(reassembly.add(fragment(1, 3)));
        assert!(Reassembly::new().add(fragment(0, 1)));
    }

    #[test]
    fn restarts_when_the_fragment_count_changes() {
        let mut reassembly = Reassembly::new();
        assert!(!reassembly.add(fragment(0, 3)));
        assert!(!reassembly.add(fragment(1, 3)));
        assert!(!reassembly.add(fragment(2, 4)));
        assert!(!reassembly.add(fragment(0, 4)));
        assert!(!reassembly.add(fragment(1, 4)));
        assert!(reassembly.add(fragment(3, 4)));
    }
}
