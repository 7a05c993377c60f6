//! Julia is moved, drained and saved.

use crate::support::scenario::Scenario;

pub(crate) const ALL: &[Scenario] = &[];
