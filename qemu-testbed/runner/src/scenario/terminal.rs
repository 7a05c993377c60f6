//! Interactive shells, editors and stopped processes move.

use anyhow::Result;

use crate::support::cluster::Cluster;
use crate::support::packages::unpack;
use crate::support::scenario::{long, quick, Scenario};
use crate::support::scripts::play;
use crate::support::servers::drain_under;

pub(crate) const ALL: &[Scenario] = &[
    quick("terminal-jobs", |cluster| play(cluster, "terminal/cases.py jobs")).packaged(),
    long("terminal-stopped", |cluster| play(cluster, "terminal/stopped.py")).packaged(),
    long("terminal-background", |cluster| play(cluster, "terminal/cases.py background scattered"))
        .packaged(),
    long("terminal-programs", programs).packaged(),
    long("terminal-drain", |cluster| drain_under(cluster, "terminal/cases.py drain")).packaged(),
];

fn programs(cluster: &mut Cluster) -> Result<()> {
    unpack(cluster, "vim tmux")?;
    play(cluster, "terminal/cases.py editor multiplexer hangup")
}
