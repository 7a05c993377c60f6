//! Sockets keep working when their process moves, and a job has its home's network on every node.

use anyhow::{ensure, Result};

use super::cluster::Cluster;
use super::everyday::unpack;
use super::files::{play, play_with};
use super::{long, quick, Scenario};

pub(super) const ALL: &[Scenario] = &[
    quick("sockets-move", |cluster| play(cluster, QUICK)),
    long("sockets-cases", |cluster| play(cluster, "sockets.py")),
    long("sockets-servers", |cluster| servers(cluster, "servers.py tour")),
    long("sockets-clients", clients),
    long("sockets-drain", |cluster| drain(cluster, "servers.py drain")),
    long("sockets-node-killed", node_killed),
    quick("address-move", |cluster| play(cluster, "address.py streams_continue_on_every_node")),
    long("address-cases", |cluster| play(cluster, "address.py")),
    long("address-servers", |cluster| servers(cluster, "servers.py --addr tour")),
    long("address-drain", |cluster| drain(cluster, "servers.py --addr drain")),
];

const QUICK: &str = "sockets.py connection_and_listener_survive_moves unix_paths_and_descriptors";
const PACKAGES: &str = "nginx caddy nodejs curl git postgresql-17";
/// `servers.py` creates this file when its servers are on node2, and waits until it is gone.
const WAITING: &str = "/var/tmp/servers-waiting";

fn servers(cluster: &mut Cluster, words: &str) -> Result<()> {
    unpack(cluster, PACKAGES)?;
    play(cluster, words)
}

fn clients(cluster: &mut Cluster) -> Result<()> {
    unpack(cluster, PACKAGES)?;
    play(cluster, "servers.py clients")
}

fn drain(cluster: &mut Cluster, words: &str) -> Result<()> {
    unpack(cluster, PACKAGES)?;
    drain_under(cluster, words)
}

/// node2 is drained and powered off under the programs of a script.
pub(super) fn drain_under(cluster: &mut Cluster, words: &str) -> Result<()> {
    play_with(cluster, words, WAITING, |cluster| {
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
