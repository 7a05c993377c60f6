//! An NFS directory that all nodes mount, as portable jobs need one.

use anyhow::{Context, Result};

use super::cluster::Cluster;

/// The mount point on every node.
pub(crate) const SHARED: &str = "/shared";

/// Runs `work` while `server` exports a directory of the ordinary user. Root has no rights in it.
pub(crate) fn with_nfs<T>(
    cluster: &mut Cluster,
    server: usize,
    work: impl FnOnce(&mut Cluster) -> Result<T>,
) -> Result<T> {
    // Ending the grace period fails if it is already over.
    let export =
        "rm -rf /srv/shared && install -d -o user /srv/shared && systemctl start nfs-server && \
                  exportfs -o rw,fsid=0,no_subtree_check 10.77.0.0/24:/srv/shared && \
                  { echo Y >/proc/fs/nfsd/v4_end_grace || true; }";
    cluster.sh(server, export).context("start the NFS server")?;
    (1..=cluster.len()).try_for_each(|node| mount(cluster, node, server))?;
    let value = work(cluster)?;
    for node in 1..=cluster.len() {
        cluster.sh(node, &format!("! mountpoint -q {SHARED} || umount -l {SHARED}"))?;
    }
    // Without the server, nfsdcld can loop on its broken pipe and keep a CPU busy.
    cluster.sh(server, "exportfs -ua && systemctl stop nfs-server nfsdcld").map(|_| value)
}

/// Mounts the directory on one node.
pub(crate) fn mount(cluster: &Cluster, node: usize, server: usize) -> Result<()> {
    // A reused cluster still has the mount of a scenario that has failed.
    let line = format!(
        "umount -lq {SHARED}; mkdir -p {SHARED} && \
         mount -t nfs -o vers=4.2 10.77.0.{server}:/ {SHARED}"
    );
    cluster.sh(node, &line).map(drop)
}
