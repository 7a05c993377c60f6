//! Checks of the source tree itself.
//!
//! - [`tidy`]: checks sizes, line widths, leftovers, licences, host names and links.
//! - [`layers`]: checks the dependencies between crates, and that the sans-IO crates are `no_std`.
//! - [`reference`]: generates the pages in `docs/reference`, and checks that they are current.
//! - [`wrap`]: wraps comments that are too wide.
//!
//! The first three run among the tests (`cargo test -p xtask`) and by hand (`cargo xtask check`).

pub mod imports;
pub mod layers;
pub mod reference;
pub mod tidy;
pub mod tree;
pub mod wrap;

use std::fmt;

/// Something in the tree that breaks a rule.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Offence {
    /// The file, from the top of the repository.
    pub path: String,
    /// The line, from 1; 0 for the file as a whole.
    pub line: usize,
    /// What is wrong.
    pub what: String,
}

impl fmt::Display for Offence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.line {
            0 => write!(f, "{}: {}", self.path, self.what),
            line => write!(f, "{}:{line}: {}", self.path, self.what),
        }
    }
}
