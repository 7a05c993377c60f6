//! Random families of processes get the same results with and without moves.

use crate::support::scenario::Scenario;

pub(crate) const ALL: &[Scenario] = &[];
