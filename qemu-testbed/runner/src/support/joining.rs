//! Replaces the testbed's hand-written cluster by one from `clusterctl init`, and back.

use anyhow::{ensure, Context, Result};

use super::cluster::{eventually, Cluster, SOON};

pub(crate) const INIT: &str = "clusterctl init --timescale 4";
const SAVED: &str = "/root/hand-written";
const TOML: &str = "/etc/holon/nodes.toml";
const KEY: &str = "/var/lib/holon/wireguard.key";

fn on_all(cluster: &Cluster, line: &str) -> Result<()> {
    let started: Vec<_> = (1..=cluster.len()).map(|node| cluster.begin(node, line)).collect();
    for (node, running) in (1..).zip(started) {
        let output = running?.finish()?;
        let said = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "node{node}: `{line}` failed: {said}");
    }
    Ok(())
}

/// Turns all nodes into machines on which Holon has just been installed. No job may be running.
pub(crate) fn unconfigure(cluster: &Cluster) -> Result<()> {
    // An unencrypted cluster has no keys.
    let save = format!("tar -cPf {SAVED} --ignore-failed-read {TOML} {KEY}");
    on_all(cluster, &format!("test -e {SAVED} || {save} && holond reset"))
}

/// The commands that `clusterctl init` has printed for the next two machines.
pub(crate) fn commands(output: &str) -> Result<[&str; 2]> {
    let lines = output.lines().map(str::trim).filter(|it| it.starts_with("clusterctl join "));
    lines.collect::<Vec<_>>().try_into().ok().with_context(|| format!("init printed {output:?}"))
}

/// Forms a cluster of three, as the installation guide does. `witness` concerns node3.
pub(crate) fn form(cluster: &Cluster, witness: bool) -> Result<()> {
    let output = cluster.sh(1, INIT)?;
    let [second, third] = commands(&output)?;
    cluster.sh(2, second)?;
    cluster.sh(3, &format!("{third}{}", if witness { " --witness" } else { "" }))?;
    (1..=3).try_for_each(|node| is_healthy(cluster, node, 3))
}

/// Waits until a node's `status` shows this many nodes, and no problem.
pub(crate) fn is_healthy(cluster: &Cluster, node: usize, members: usize) -> Result<()> {
    let look = || cluster.json(node, "status").ok().filter(|it| it["nodes_up"] == members);
    let what = format!("node{node} to see a healthy cluster of {members}");
    eventually(&what, 2 * SOON, || Ok(look().map(drop)))
        .with_context(|| cluster.sh(node, "clusterctl status 2>&1; :").unwrap_or_default())
}

/// Undoes [`unconfigure`]. All machines must be running, without jobs.
pub(crate) fn restore(cluster: &Cluster) -> Result<()> {
    let remove = format!("rm -rf {SAVED} /var/lib/holon/former-* /var/log/holon/former-*");
    on_all(cluster, &format!("holond reset && tar -xPf {SAVED} && {remove} && sync"))?;
    on_all(cluster, "systemctl start holond")?;
    (1..=cluster.len()).try_for_each(|node| is_healthy(cluster, node, cluster.len()))
}
