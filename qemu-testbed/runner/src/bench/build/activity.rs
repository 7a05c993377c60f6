//! What the two guests did during a build: CPU use, network traffic and holonfs's counters.

use std::collections::BTreeMap;

use anyhow::{Context, Result};

use crate::support::cluster::Cluster;

const TREE: &str = "/proc/sys/holon/tree/";
/// Of the link between the nodes. The testbed's own commands use another one.
const RECEIVED: &str = "/sys/class/net/eth1/statistics/rx_bytes";
/// The unit of `/proc/stat`.
const TICKS_PER_SECOND: f64 = 100.0;

/// A guest's counters at one time, or their change over a time.
#[derive(Debug, PartialEq)]
struct Counters {
    seconds: f64,
    /// Including the waits for a disk.
    idle_seconds: f64,
    received_bytes: i64,
    tree: BTreeMap<String, i64>,
}

impl Counters {
    fn read(cluster: &Cluster, node: usize) -> Result<Self> {
        // grep fails if an entry is write-only, but still prints the others.
        let line = format!("grep -r -m 1 . /proc/uptime /proc/stat {RECEIVED} {TREE} || true");
        let text = cluster.sh(node, &line)?;
        Self::parse(&text).with_context(|| format!("cannot parse node{node}'s counters: {text}"))
    }

    /// Each line has a path, a colon and the first line of that file.
    fn parse(text: &str) -> Option<Self> {
        let files: BTreeMap<_, _> = text.lines().filter_map(|line| line.split_once(':')).collect();
        let field = |path, index| files.get(path)?.split_whitespace().nth(index)?.parse().ok();
        let (idle, iowait): (f64, f64) = (field("/proc/stat", 4)?, field("/proc/stat", 5)?);
        let tree = files.iter().filter_map(|(path, value)| {
            Some((path.strip_prefix(TREE)?.to_owned(), value.parse().ok()?))
        });
        Some(Self {
            seconds: field("/proc/uptime", 0)?,
            idle_seconds: (idle + iowait) / TICKS_PER_SECOND,
            received_bytes: files.get(RECEIVED)?.parse().ok()?,
            tree: tree.collect(),
        })
    }

    fn since(mut self, before: &Self) -> Self {
        self.seconds -= before.seconds;
        self.idle_seconds -= before.idle_seconds;
        self.received_bytes -= before.received_bytes;
        for (name, value) in &mut self.tree {
            *value -= before.tree.get(name).unwrap_or(&0);
        }
        self
    }

    /// Lists the counters that are not zero.
    fn describe(&self) -> String {
        let tree = self.tree.iter().filter(|(_, value)| **value != 0);
        let tree: String = tree.map(|(name, value)| format!(", {name} {value}")).collect();
        format!("received {} bytes{tree}", self.received_bytes)
    }
}

/// The wall time of a build, and the changes of the counters.
pub(super) struct Activity {
    pub seconds: f64,
    node1: Counters,
    node2: Counters,
}

impl Activity {
    /// `build` returns its wall time in seconds.
    pub(super) fn during(cluster: &Cluster, build: impl FnOnce() -> Result<f64>) -> Result<Self> {
        let (node2, node1) = (Counters::read(cluster, 2)?, Counters::read(cluster, 1)?);
        let seconds = build()?;
        let node1 = Counters::read(cluster, 1)?.since(&node1);
        Ok(Self { seconds, node1, node2: Counters::read(cluster, 2)?.since(&node2) })
    }

    /// Describes how busy the CPUs were. The counters also cover the logins before and after the
    /// build, during which node1 is busy and node2 is idle. So node1's idle time and node2's busy
    /// time are the ones that belong to the build.
    pub(super) fn busy(&self) -> String {
        let node1 = self.seconds - self.node1.idle_seconds;
        let node2 = self.node2.seconds - self.node2.idle_seconds;
        let [node1, node2] = [node1, node2].map(|it| 100.0 * (it / self.seconds).clamp(0.0, 1.0));
        format!("busy: node1 {node1:.0} %, node2 {node2:.0} %")
    }

    /// One further line for each node, with the counters that have changed.
    pub(super) fn counters(&self) -> String {
        format!("\n      node2: {}\n      node1: {}", self.node2.describe(), self.node1.describe())
    }

    /// All that node2 received from node1, including the protocols' headers.
    pub(super) fn received_bytes(&self) -> i64 {
        self.node2.received_bytes
    }

    /// The file content that node2 read from node1.
    pub(super) fn read_bytes(&self) -> i64 {
        self.node2.tree.get("read_bytes").copied().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn counters(uptime: u32, idle: u32, bytes: u32) -> Counters {
        let text = format!(
            "/proc/uptime:{uptime}.50 1.00\n/proc/stat:cpu  7 0 9 {idle} {idle} 0 3 0 0 0\n\
             {RECEIVED}:{bytes}\n{TREE}anything:{bytes}\n{TREE}setting:4\n{TREE}mode:on"
        );
        Counters::parse(&text).expect("counters")
    }

    #[test]
    fn any_counter_that_changes_is_listed() {
        let change = counters(30, 300, 900).since(&counters(20, 100, 200));
        assert_eq!((change.seconds, change.idle_seconds), (10.0, 4.0));
        assert_eq!(change.describe(), "received 700 bytes, anything 700");
        assert_eq!(Counters::parse("/proc/uptime:1.00 1.00"), None);
    }
}
