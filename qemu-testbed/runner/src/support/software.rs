//! Gives all nodes numpy, R, Java and the other programs of the software disk.

use anyhow::{Context, Result};
use serde_json::json;

use super::cluster::{eventually, Cluster, SOON};
use crate::image::software::{Software, MOUNT_POINT};
use crate::node::qmp::Qmp;

/// The interpreter of the virtual environment with the packages from PyPI.
pub(crate) const PYTHON: &str = "/usr/lib/testbed-software/venv/bin/python3";
pub(super) const DEVICE: &str = "/dev/disk/by-id/virtio-software";

/// For `Scenario::prepared_by`.
pub(crate) fn prepare() -> Result<()> {
    Software::ensure().map(drop)
}

/// Runs a test while the programs are installed on all nodes. The test must end its jobs.
pub(crate) fn with_software(
    cluster: &mut Cluster,
    test: impl FnOnce(&mut Cluster) -> Result<()>,
) -> Result<()> {
    let (software, nodes) = (Software::ensure()?, 1..=cluster.len());
    plug_all(cluster, &software)?;
    let link = format!("python3 -IS {MOUNT_POINT}/link.py");
    let install = format!("mount -o ro --mkdir {DEVICE} {MOUNT_POINT} && {link} add");
    for node in nodes.clone() {
        cluster.sh(node, &install)?;
    }
    let result = test(cluster);
    // Other scenarios unpack some of the same packages.
    let remove = format!("{link} remove && umount -l {MOUNT_POINT} && rmdir {MOUNT_POINT}");
    let removed = nodes.into_iter().try_for_each(|node| cluster.sh(node, &remove).map(drop));
    result.and(removed)
}

/// Makes a disk appear as [`DEVICE`] on all nodes. It stays in a guest until that is powered off.
pub(super) fn plug_all(cluster: &mut Cluster, software: &Software) -> Result<()> {
    (1..=cluster.len()).try_for_each(|node| plug(cluster, node, software))?;
    (1..=cluster.len()).try_for_each(|node| {
        eventually(&format!("node{node} to find the software disk"), SOON, || {
            Ok(cluster.capture(node, &format!("test -b {DEVICE}"))?.status.success().then_some(()))
        })
    })
}

fn plug(cluster: &mut Cluster, node: usize, software: &Software) -> Result<()> {
    let mut qmp = Qmp::connect(&cluster.instance().config.socket(node, "qmp"))?;
    let disks = qmp.execute("query-block", json!({}))?.to_string();
    if disks.contains(&*software.disk().to_string_lossy()) {
        return Ok(());
    }
    let file = json!({
        "driver": "file", "node-name": "software", "filename": software.disk(), "read-only": true,
    });
    qmp.execute("blockdev-add", file).context("a new software disk needs a new cluster")?;
    let device = json!({
        "driver": "virtio-blk-pci", "bus": "spare", "drive": "software", "serial": "software",
    });
    qmp.execute("device_add", device).map(drop)
}
