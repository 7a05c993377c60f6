//! Provides Debian packages that are not in the guest image.

use anyhow::Result;

use super::cluster::Cluster;
use crate::image::extras::{self, UNPACKED};

/// Unpacks Debian packages on node1. Jobs that start there see their files on every node.
pub(crate) fn unpack(cluster: &Cluster, packages: &str) -> Result<()> {
    unpack_on(cluster, 1, packages)
}

/// Unpacks those of the packages that a node does not have yet. No maintainer script runs.
pub(crate) fn unpack_on(cluster: &Cluster, node: usize, packages: &str) -> Result<()> {
    const BUNDLE: &str = "/var/tmp/extras.deb";
    let list = format!("for it in {packages}; do [ -e {UNPACKED}/$it ] || printf '%s ' $it; done");
    let missing = cluster.sh(node, &list)?;
    if missing.is_empty() {
        return Ok(());
    }
    cluster.push(node, &extras::bundle(&missing)?, BUNDLE)?;
    // Scenarios cut the power, so the files must reach the disk before the record does.
    let record = format!("sync && mkdir -p {UNPACKED} && cd {UNPACKED} && touch {missing}");
    cluster.sh(node, &format!("dpkg-deb -x {BUNDLE} / && rm {BUNDLE} && {record}")).map(drop)
}
