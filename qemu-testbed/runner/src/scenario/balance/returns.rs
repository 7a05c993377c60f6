//! A balanced tree can always return home.

use crate::support::scenario::Scenario;

pub(crate) const ALL: &[Scenario] = &[];
