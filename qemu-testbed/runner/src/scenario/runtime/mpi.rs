//! Open MPI and MPICH jobs are spread, drained, saved and restored.

use crate::support::scenario::Scenario;

pub(crate) const ALL: &[Scenario] = &[];
