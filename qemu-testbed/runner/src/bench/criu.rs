//! Moves processes to another node with CRIU, over the link that Holon uses.

use anyhow::{Context, Result};
use serde::Deserialize;

use super::guests::{self, SCRIPTS};
use crate::support::cluster::Cluster;

/// Precedes a command to start it in the background, ready for CRIU, and to print its PID.
pub(super) const SPAWN: &str = "sh /var/tmp/bench/spawn.sh";
/// CRIU examines the kernel on its first run after a boot, which must not be timed.
const PREPARE: &str = "ulimit -n 8192; test -e /run/criu.kdat || criu check >/dev/null 2>&1";

/// When the memory is copied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mode {
    /// During the freeze.
    Plain,
    /// Before the freeze, and again during it if it has changed.
    PreDump,
    /// After the process has resumed.
    Lazy,
}

impl Mode {
    fn word(self) -> &'static str {
        match self {
            Self::Plain => "plain",
            Self::PreDump => "pre-dump",
            Self::Lazy => "lazy",
        }
    }

    /// Tries each mode, and returns the one that takes the fewest milliseconds.
    pub(super) fn best(mut measure: impl FnMut(Self) -> Result<f64>) -> Self {
        let mut best = (f64::INFINITY, Self::Plain);
        // A pre-dump comes first, because it warms the caches before its own freeze.
        for mode in [Self::PreDump, Self::Plain, Self::Lazy] {
            match measure(mode) {
                Ok(ms) => {
                    println!("  trial    CRIU, {}: {ms:.0} ms", mode.word());
                    best = if ms < best.0 { (ms, mode) } else { best };
                }
                Err(error) => println!("  trial    CRIU, {} failed: {error:#}", mode.word()),
            }
        }
        best.1
    }
}

/// The times of some moves.
#[derive(Debug, Deserialize)]
pub(super) struct Moved {
    /// Until the target has all memory of all processes.
    pub total_ms: f64,
    /// For each process, from its last freeze until it runs on the target.
    pub downtimes_ms: Vec<f64>,
}

/// Moves process trees, up to `at_once` at a time.
pub(super) fn migrate(
    cluster: &Cluster,
    from: usize,
    to: usize,
    mode: Mode,
    pids: &[u32],
    at_once: usize,
) -> Result<Moved> {
    transfer(cluster, [from, to], mode, "-", pids, at_once)
}

/// Moves a server with its connections, and with an address that its node has on `eth1`.
pub(super) fn migrate_server(
    cluster: &Cluster,
    nodes: [usize; 2],
    mode: Mode,
    address: &str,
    pid: u32,
) -> Result<Moved> {
    transfer(cluster, nodes, mode, address, &[pid], 1)
}

fn transfer(
    cluster: &Cluster,
    [from, to]: [usize; 2],
    mode: Mode,
    address: &str,
    pids: &[u32],
    at_once: usize,
) -> Result<Moved> {
    let common = format!("{} {} {address}", guests::address(cluster, to), mode.word());
    script(cluster, to, &format!("receive {common} {}", pids.len()))?;
    let pids: Vec<_> = pids.iter().map(u32::to_string).collect();
    let text = script(cluster, from, &format!("send {common} {at_once} {}", pids.join(" ")))?;
    serde_json::from_str(&text).with_context(|| format!("criu.py printed {text:?}"))
}

fn script(cluster: &Cluster, node: usize, words: &str) -> Result<String> {
    cluster.sh(node, &format!("{PREPARE}; timeout 400 python3 -S {SCRIPTS}/criu.py {words}"))
}
