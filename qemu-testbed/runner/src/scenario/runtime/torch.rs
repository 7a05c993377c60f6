//! PyTorch trains with worker processes, and Dask uses the cluster.

use crate::support::scenario::Scenario;

pub(crate) const ALL: &[Scenario] = &[];
