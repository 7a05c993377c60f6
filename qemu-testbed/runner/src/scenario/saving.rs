//! Taking a checkpoint does not disturb a job, whether it succeeds or fails.

use anyhow::Result;

use crate::support::cluster::Cluster;
use crate::support::scripts::play;
use crate::support::swap::lend_on;

pub(crate) fn run(cluster: &mut Cluster) -> Result<()> {
    lend_on(cluster, &[2, 3])?;
    play(cluster, "checkpoint/save.py")
}
