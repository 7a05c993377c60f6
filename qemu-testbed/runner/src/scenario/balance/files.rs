//! File operations in balanced jobs give the same results as at home.

use anyhow::Result;

use crate::support::cluster::Cluster;
use crate::support::files::{twins, unprotected};
use crate::support::sample::THIRD;
use crate::support::scripts::script;

/// The cases and the twins in balanced jobs, where every result must be the home's. The `files-`
/// scenarios run all three scripts, so the seed chooses one.
pub(crate) fn run(cluster: &mut Cluster) -> Result<()> {
    let twins = twins(cluster, 300, 0..2);
    for words in THIRD.of(cluster.seed(), ["files/cases.py", "files/coherence.py", &twins]) {
        let line = format!("export BALANCED=1; {}", script(cluster, words)?);
        unprotected(cluster, || cluster.sh(1, &line).map(drop))?;
    }
    Ok(())
}
