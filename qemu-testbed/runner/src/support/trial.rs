//! Runs `clusterctl status --test`, and reads its report.

use anyhow::{ensure, Context, Result};
use serde::Deserialize;
use serde_json::Value;

use super::cluster::Cluster;

/// What the test prints with `-o json`.
#[derive(Debug, Deserialize)]
pub(crate) struct Report {
    passed: bool,
    nodes: Vec<Value>,
    checks: Vec<Check>,
}

#[derive(Debug, Deserialize)]
pub(crate) struct Check {
    check: String,
    node: String,
    to: Option<String>,
    result: String,
    pub(crate) detail: String,
}

impl Report {
    /// Runs the test on node1, which must exit with `status`.
    pub(crate) fn of(cluster: &Cluster, status: i32) -> Result<Self> {
        let output = cluster.capture(1, "clusterctl status --test -o json")?;
        ensure!(output.status.code() == Some(status), "the test gave {output:?}");
        let report: Self = serde_json::from_slice(&output.stdout)?;
        ensure!(report.passed == (status == 0), "status {status} came with {report:?}");
        Ok(report)
    }

    /// Finds a check on `node` with this result. A move also has a target.
    pub(crate) fn has(
        &self,
        check: &str,
        (node, to): (usize, Option<usize>),
        result: &str,
    ) -> Result<&Check> {
        let (node, to) = (format!("node{node}"), to.map(|to| format!("node{to}")));
        let mut all = self.checks.iter();
        all.find(|it| it.check == check && it.node == node && it.to == to && it.result == result)
            .with_context(|| format!("{check} on {node} to {to:?} has not {result}: {self:#?}"))
    }
}

/// Checks that the test passes with every check on every node, and leaves no job or log. The nodes
/// in `busy` have other jobs, so they must not page. The other nodes need one that lends memory.
pub(crate) fn passes(cluster: &Cluster, busy: &[usize]) -> Result<()> {
    let logs = || cluster.sh(1, "find /var/log -path '/var/log/holon/*' -user root");
    let (before, report, after) = (logs()?, Report::of(cluster, 0)?, logs()?);
    let left = Vec::from_iter(after.lines().filter(|log| before.lines().all(|it| it != *log)));
    ensure!(left.is_empty(), "the test has left {left:?}");
    for node in 1..=cluster.len() {
        for key in ["version", "kernel", "cpu_model"] {
            let text = report.nodes.get(node - 1).and_then(|it| it[key].as_str());
            ensure!(text.is_some_and(|it| !it.is_empty()), "node{node} has no {key}: {report:?}");
        }
        report.has("links", (node, None), "passed")?;
        report.has("start", (node, None), "passed")?;
        report.has(
            "page",
            (node, None),
            if busy.contains(&node) { "skipped" } else { "passed" },
        )?;
        for to in (1..=cluster.len()).filter(|to| *to != node) {
            report.has("move", (node, Some(to)), "passed")?;
        }
    }
    for check in ["save", "restore", "cleanup"] {
        report.has(check, (1, None), "passed")?;
    }
    ensure!(!has_process(cluster, "")?, "the test has left a process");
    Ok(())
}

/// Whether a job runs a process of the test, with `option` on its command line.
pub(crate) fn has_process(cluster: &Cluster, option: &str) -> Result<bool> {
    let all = cluster.processes(1)?;
    Ok(all.iter().any(|it| it.command.contains(" test-process ") && it.command.contains(option)))
}
