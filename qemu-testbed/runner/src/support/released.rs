//! Puts the previous release on the guests, for the scenarios that upgrade from it.

use anyhow::{ensure, Result};

use super::cluster::{eventually, Cluster, SOON};
use super::joining;
use crate::build;
use crate::build::released::{self, Release};
use crate::image::template;
use crate::instance::control::{Boot, NodeState};
use crate::instance::ready;
use crate::node::ssh::Ssh;
use crate::ui::Step;

pub(crate) const UNLOAD: &str = "systemctl stop holond && \
    for try in $(seq 60); do rmmod holon && break; sleep 0.5; done && ! test -e /sys/module/holon";
pub(crate) const NO_STATE: &str = "find /var/lib/holon -mindepth 1 ! -name wireguard.key -delete";

/// `prepare` is the command that sets up the state of each node.
pub(crate) fn install_old(cluster: &mut Cluster, prepare: &str) -> Result<()> {
    install(cluster, released::PREVIOUS, prepare)
}

/// Like [`install_old`], for any release.
pub(crate) fn install(cluster: &mut Cluster, release: Release, prepare: &str) -> Result<()> {
    set_up(cluster, release, prepare, |cluster| ready::start_daemons(cluster.instance()))
}

/// Has the previous release form a new cluster with its own `init` and `join`, and so with
/// WireGuard. [`joining::restore`] undoes that.
pub(crate) fn form_old(cluster: &mut Cluster) -> Result<()> {
    joining::unconfigure(cluster)?;
    set_up(cluster, released::PREVIOUS, NO_STATE, |cluster| joining::form(cluster, false))
}

fn set_up(
    cluster: &mut Cluster,
    release: Release,
    prepare: &str,
    start: impl FnOnce(&mut Cluster) -> Result<()>,
) -> Result<()> {
    let packages = released::packages(release)?;
    let step = Step::start(format!("install release {}", release.name));
    ready::on_all(cluster.instance(), |own, node| {
        let ssh = own.ssh(node)?;
        ssh.sh(UNLOAD)?;
        ssh.sh(prepare)?;
        template::install(&ssh, &packages)
    })?;
    start(cluster)?;
    let version = cluster.json(1, "node list")?["items"][0]["version"].clone();
    ensure!(version == release.cluster_version, "the old module has version {version}");
    step.done();
    is_healthy(cluster)
}

/// Undoes [`install`] with a new cluster of this release. The last node may be in any state.
pub(crate) fn start_over(cluster: &mut Cluster) -> Result<()> {
    let last = cluster.len();
    if cluster.instance().status()?.nodes[last - 1] != NodeState::Off {
        cluster.kill(last)?;
    }
    for node in 1..last {
        // The module reports its leaks when it is unloaded.
        cluster.sh(node, UNLOAD)?;
        cluster.kill(node)?;
    }
    // A fresh disk has this release, and takes far less time than an installation.
    ready::on_all(cluster.instance(), |own, node| {
        own.start(node, Boot::Warm)?;
        ready::booted(own, node, Boot::Warm)
    })?;
    ready::start_daemons(cluster.instance())?;
    (1..=last).try_for_each(|node| cluster.sees_up(node, last))
}

pub(crate) fn has_log(cluster: &Cluster) -> Result<()> {
    (1..=cluster.len()).try_for_each(|node| {
        eventually(&format!("node{node} to get the log"), SOON, || {
            let output = cluster.capture(node, "grep -x sealed /var/lib/holon/log-stage")?;
            Ok(output.status.success().then_some(()))
        })
    })
}

pub(crate) fn is_healthy(cluster: &Cluster) -> Result<()> {
    (1..=cluster.len()).try_for_each(|node| {
        eventually(&format!("node{node}'s status to report no problem"), SOON, || {
            Ok(cluster.capture(node, "clusterctl status")?.status.success().then_some(()))
        })
        .or_else(|_| cluster.sh(node, "clusterctl status").map(drop))
    })
}

/// Drains a node, and unloads Holon there.
pub(crate) fn take_out(cluster: &Cluster, node: usize) -> Result<()> {
    cluster.sh(node, "clusterctl drain $(hostname) --timeout 6m")?;
    cluster.sh(node, UNLOAD).map(drop)
}

/// Installs this release's packages on a node that was taken out, and lets work in again.
pub(crate) fn install_new(cluster: &mut Cluster, node: usize) -> Result<()> {
    replace_packages(&cluster.instance().ssh(node)?)?;
    ready::start_daemons(cluster.instance())?;
    cluster.sh(node, "sync; clusterctl uncordon $(hostname)").map(drop)
}

/// Installs this release's packages, apart from the test programs, which the node has kept.
pub(crate) fn replace_packages(ssh: &Ssh) -> Result<()> {
    let mut packages = build::last()?;
    packages.retain(|path| !path.to_string_lossy().contains("/holon-testbed_"));
    template::install(ssh, &packages)
}
