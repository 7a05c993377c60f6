//! A set of reasons.

use core::{fmt, ops::BitOr};

use super::table::Reason;

const _: () = assert!(Reason::ALL.len() <= 64);

/// A set of reasons; empty if the process can move, or execute elsewhere.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Reasons(u64);

impl Reasons {
    /// The empty set.
    pub const NONE: Self = Self(0);

    /// The set with these bits, as [`Reasons::bits`] gives them.
    pub const fn from_bits(bits: u64) -> Self {
        Self(bits)
    }

    /// One bit for each reason, at its index: for the ABI and for messages.
    pub const fn bits(self) -> u64 {
        self.0
    }

    /// Whether there are none.
    pub const fn is_empty(self) -> bool {
        self.0 == 0
    }

    /// Adds one.
    pub fn add(&mut self, reason: Reason) {
        self.0 |= 1 << reason.index();
    }

    /// Whether it is among them.
    pub fn contains(self, reason: Reason) -> bool {
        self.0 & (1 << reason.index()) != 0
    }

    /// All of them, in the order of their codes.
    pub fn iter(self) -> impl Iterator<Item = Reason> {
        Reason::all().filter(move |reason| self.contains(*reason))
    }
}

impl FromIterator<Reason> for Reasons {
    fn from_iter<I: IntoIterator<Item = Reason>>(reasons: I) -> Self {
        reasons.into_iter().fold(Self::NONE, |mut all, reason| {
            all.add(reason);
            all
        })
    }
}

impl BitOr for Reasons {
    type Output = Self;

    fn bitor(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }
}

impl fmt::Display for Reasons {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, reason) in self.iter().enumerate() {
            if index > 0 {
                f.write_str(", ")?;
            }
            write!(f, "{reason}")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::{string::ToString, vec::Vec};

    #[test]
    fn sets() {
        let mut reasons = Reasons::NONE;
        assert!(reasons.is_empty());
        reasons.add(Reason::Vfork);
        reasons.add(Reason::Socket);
        assert_eq!(reasons.iter().collect::<Vec<_>>(), [Reason::Socket, Reason::Vfork]);
        assert_eq!(reasons.to_string(), "socket (R08), vfork (R17)");
        assert_eq!(Reasons::from_bits(reasons.bits()), reasons);
        assert_eq!(Reasons::from_bits(1 << 63).iter().count(), 0);
    }
}
