//! Reads and waits for the module's counters in `/proc/sys/holon`.

use anyhow::{Context, Result};

use super::cluster::Cluster;

/// Hand-offs that a node has begun.
pub(crate) const STARTED: &str = "moves/started";
/// Hand-offs that were offered to a node.
pub(crate) const OFFERED: &str = "moves/offered";

/// The timeout for waits in a guest, which must suffice on the slowest host.
const SEEN_S: u32 = 600;

fn path(name: &str) -> String {
    format!("/proc/sys/holon/{name}")
}

/// One counter of a node.
pub(crate) fn read(cluster: &Cluster, node: usize, name: &str) -> Result<u64> {
    let text = cluster.sh(node, &format!("cat {}", path(name)))?;
    text.parse().with_context(|| format!("{name} of node{node}: {text}"))
}

/// A shell command that spins until a counter differs from `before`.
pub(crate) fn until_changed(name: &str, before: u64) -> String {
    let path = path(name);
    in_time(&format!("while read -r now <{path} && [ \\$now = {before} ]; do :; done"))
}

/// Adds a timeout to a shell command. `wait` is put between double quotes.
pub(crate) fn in_time(wait: &str) -> String {
    format!("timeout {SEEN_S} sh -c \"{wait}\"")
}
