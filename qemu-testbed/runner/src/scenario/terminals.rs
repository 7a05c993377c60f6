//! Interactive shells, editors and stopped processes move.

use anyhow::Result;

use super::cluster::Cluster;
use super::everyday::unpack;
use super::files::play;
use super::sockets::drain_under;
use super::{long, quick, Scenario};

pub(super) const ALL: &[Scenario] = &[
    quick("terminal-jobs", |cluster| play(cluster, "terminals.py jobs")),
    long("terminal-stopped", |cluster| play(cluster, "stopped.py")),
    long("terminal-background", |cluster| play(cluster, "terminals.py background scattered")),
    long("terminal-programs", programs),
    long("terminal-drain", |cluster| drain_under(cluster, "terminals.py drain")),
];

fn programs(cluster: &mut Cluster) -> Result<()> {
    unpack(cluster, "vim tmux")?;
    play(cluster, "terminals.py editor multiplexer hangup")
}
