//! Attempt IDs, which are unique within a cluster.

use netproto::id::{AttemptId, Slot};

/// The issuer of an attempt ID, which the ID's top byte encodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Issuer {
    /// A node's [`Mover`](crate::Mover), for a migration to another node.
    Mover(Slot),
    /// A node's module, for an image that never leaves the node: no mover knows of it.
    Module,
    /// A node's module, for the restore of a checkpoint.
    Checkpoint,
}

const COUNT_BITS: u32 = u64::BITS - u8::BITS;

impl Issuer {
    const fn number(self) -> u8 {
        match self {
            Self::Mover(slot) => slot.get(),
            Self::Module => 0xff,
            Self::Checkpoint => 0xfe,
        }
    }

    /// Builds an ID from a counter, whose top byte is ignored.
    pub fn attempt(self, count: u64) -> AttemptId {
        let count = count & ((1 << COUNT_BITS) - 1);
        AttemptId(u64::from(self.number()) << COUNT_BITS | count)
    }

    /// Whether it has issued this ID.
    pub fn has_issued(self, attempt: AttemptId) -> bool {
        attempt.0 >> COUNT_BITS == u64::from(self.number())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec::Vec;

    #[test]
    fn an_id_encodes_its_issuer() {
        let makers: Vec<_> = Slot::all().map(Issuer::Mover).chain([Issuer::Module]).collect();
        for maker in &makers {
            assert!(maker.attempt(1) < maker.attempt(2));
            for attempt in [0, 1, u64::MAX >> 8, u64::MAX].map(|count| maker.attempt(count)) {
                let made = makers.iter().filter(|other| other.has_issued(attempt));
                assert_eq!(made.collect::<Vec<_>>(), [maker]);
            }
        }
    }
}
