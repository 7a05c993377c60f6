//! Enumerating, looking up and printing reasons.

use core::fmt;

use super::table::Reason;

impl Reason {
    /// All reasons, in the order of their codes.
    pub fn all() -> impl Iterator<Item = Self> {
        Self::ALL.iter().copied()
    }

    /// Its position in the table and its bit in [`super::Reasons`]. Only the code is stable.
    pub fn index(self) -> u32 {
        Self::all().map(|other| u32::from(other < self)).sum()
    }

    /// The reason with this code.
    pub fn from_code(code: &str) -> Option<Self> {
        Self::all().find(|reason| reason.code().eq_ignore_ascii_case(code))
    }
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({})", self.name(), self.code())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::{collections::BTreeSet, format, vec::Vec};

    #[test]
    fn codes_are_stable() {
        let codes: Vec<_> = Reason::all().map(Reason::code).collect();
        assert!(codes.is_sorted(), "{codes:?}");
        for reason in Reason::all() {
            let number: u32 = reason.code()[1..].parse().expect("a number");
            assert_eq!(reason.code(), format!("R{number:02}"));
            assert_eq!(Reason::from_code(reason.code()), Some(reason), "a duplicate code");
            assert!(![1, 2, 39].contains(&number), "{reason} had another meaning");
            assert!(reason.why().ends_with('.'), "{reason}");
        }
        // Those that scripts and the testbed look for.
        for (code, name) in [("R05", "threads"), ("r31", "file-lock"), ("R46", "many-groups")] {
            assert_eq!(Reason::from_code(code).map(Reason::name), Some(name));
        }
        assert_eq!(Reason::from_code("R99"), None);
        let names: BTreeSet<_> = Reason::all().map(Reason::name).collect();
        assert_eq!(names.len(), Reason::ALL.len());
    }
}
