//! Provides Debian packages that are not in the guest image.

use anyhow::Result;

use super::cluster::Cluster;
use crate::image::extras;

/// Unpacks Debian packages on node1. Jobs that start there see their files on every node.
pub(crate) fn unpack(cluster: &Cluster, packages: &str) -> Result<()> {
    const EACH: &str = "for deb in *.deb; do dpkg -x $deb /; done";
    // Several scenarios of a cluster need the same packages.
    let done = format!("'/run/unpacked {packages}'");
    if cluster.capture(1, &format!("test -e {done}"))?.status.success() {
        return Ok(());
    }
    cluster.push(1, &extras::quick_to_unpack(packages)?, "/var/tmp/extras")?;
    cluster.sh(1, &format!("cd /var/tmp/extras && {EACH} && rm -r $PWD && :>{done}")).map(drop)
}
