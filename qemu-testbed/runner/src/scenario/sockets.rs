//! Sockets keep working when their process moves, and a job has its home's network on every node.

use anyhow::{ensure, Result};

use super::cluster::Cluster;
use super::everyday::unpack;
use super::files::{play, play_with};
use super::{long, quick, Scenario};

pub(super) const ALL: &[Scenario] = &[
    quick("sockets-move", |cluster| play(cluster, QUICK)),
    long("sockets-cases", |cluster| play(cluster, "sockets.py")),
    long("sockets-servers", servers),
    long("sockets-clients", clients),
    long("sockets-drain", drain),
    long("sockets-node-killed", node_killed),
];

const QUICK: &str = "sockets.py connection_and_listener_survive_moves unix_paths_and_descriptors";
const PACKAGES: &str = "nginx caddy nodejs curl git";
/// `servers.py` creates this file when its servers are on node2, and waits until it is gone.
const WAITING: &str = "/var/tmp/servers-waiting";

fn servers(cluster: &mut Cluster) -> Result<()> {
    unpack(cluster, PACKAGES)?;
    play(cluster, "servers.py tour")
}

fn clients(cluster: &mut Cluster) -> Result<()> {
    unpack(cluster, PACKAGES)?;
    play(cluster, "servers.py clients")
}

/// node2 is drained and powered off under servers that are in use.
fn drain(cluster: &mut Cluster) -> Result<()> {
    unpack(cluster, PACKAGES)?;
    play_with(cluster, "servers.py drain", WAITING, |cluster| {
        let text = cluster.sh(1, "clusterctl drain node2 --timeout 5m")?;
        ensure!(text.contains("safe to power off: yes"), "drain ended with: {text}");
        power_off(cluster)
    })?;
    cluster.start(2)?;
    cluster.sh(1, "clusterctl undrain node2").map(drop)
}

/// The clients of a server whose node fails see their connections end.
fn node_killed(cluster: &mut Cluster) -> Result<()> {
    play_with(cluster, "servers.py killed", WAITING, power_off)?;
    cluster.start(2)
}

fn power_off(cluster: &mut Cluster) -> Result<()> {
    cluster.kill(2)?;
    cluster.sees_up(1, 2)?;
    cluster.sh(1, &format!("rm {WAITING}")).map(drop)
}
