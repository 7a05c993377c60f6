//! A plain NFS mount between guests, which the file benchmarks compare holonfs with.

use anyhow::{Context, Result};

use crate::support::cluster::Cluster;

/// Where the clients mount the root file system of node1.
pub(super) const MOUNT: &str = "/mnt/nfs";

/// Runs `work` while `clients` have the root of node1 mounted over NFS 4.2 with default options.
pub(super) fn with_mount<T>(
    cluster: &Cluster,
    clients: &[usize],
    work: impl FnOnce() -> Result<T>,
) -> Result<T> {
    // The server need not wait for earlier clients to reclaim their state. Ending that grace period
    // fails if it is already over.
    let export = "systemctl start nfs-server && \
                  exportfs -o rw,fsid=0,no_subtree_check,no_root_squash 10.77.0.0/24:/ && \
                  { echo Y >/proc/fs/nfsd/v4_end_grace || true; }";
    cluster.sh(1, export).context("start the NFS server")?;
    let mount = format!("mkdir -p {MOUNT} && mount -t nfs -o vers=4.2 10.77.0.1:/ {MOUNT}");
    clients.iter().try_for_each(|node| cluster.sh(*node, &mount).map(drop))?;
    let result = work();
    let unmount = format!("umount --recursive {MOUNT}");
    let cleaned = clients
        .iter()
        .try_for_each(|node| cluster.sh(*node, &unmount).map(drop))
        .and_then(|()| cluster.sh(1, "exportfs -ua && systemctl stop nfs-server nfsdcld"));
    result.and_then(|value| cleaned.map(|_| value))
}
