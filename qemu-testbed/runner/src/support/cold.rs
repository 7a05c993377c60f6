//! Makes a node forget a program, without the cost of a reboot.

use anyhow::Result;

use super::cluster::Cluster;

/// Empties the node's content cache, and evicts the program and its libraries from its page cache.
/// Pages that other programs have mapped stay, as on a node that has never run this one.
pub(crate) fn forget(cluster: &Cluster, node: usize, program: &str) -> Result<()> {
    let line = format!(
        "cd /proc/sys/holon/tree && read usual <cache_max_mb && echo 0 >cache_max_mb && \
         echo $usual >cache_max_mb && program=$(command -v {program}) && \
         for file in $program $(ldd $program | grep -o '/[^ ]*'); do \
         dd if=$file iflag=nocache count=0 status=none || exit; done"
    );
    cluster.sh(node, &line).map(drop)
}
