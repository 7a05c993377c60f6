//! File operations in balanced jobs give the same results as at home.

use anyhow::Result;

use crate::support::cluster::Cluster;
use crate::support::files::{twins, unprotected};
use crate::support::scripts::script;

/// The cases and the twins in balanced jobs, where every result must be the home's.
pub(crate) fn run(cluster: &mut Cluster) -> Result<()> {
    for words in ["files/cases.py", "files/coherence.py", &twins(cluster, 300, 0..2)] {
        let line = format!("export BALANCED=1; {}", script(cluster, words)?);
        unprotected(cluster, || cluster.sh(1, &line).map(drop))?;
    }
    Ok(())
}
