//! Workers that use numpy as pip installs it, whose OpenBLAS sets a NUMA memory policy.

use anyhow::{ensure, Context, Result};

use crate::support::away::forced_returns;
use crate::support::balancer::forget_failures;
use crate::support::cluster::{eventually, Cluster, SOON};
use crate::support::resting::Resting;
use crate::support::scripts;
use crate::support::software::{with_software, PYTHON};

/// Six workers spread over the three nodes by themselves, and get exact results.
pub(super) fn run(cluster: &mut Cluster) -> Result<()> {
    forget_failures(cluster)?;
    with_software(cluster, |cluster| {
        let worker = scripts::installed(cluster, "balance/numpy_worker.py")?;
        let worker = worker.replace("python3 -S", PYTHON);
        let script = format!(
            "export HOME_SLOT=$(cat /proc/sys/holon/slot); echo ready; \
             {{ {worker} 6 || echo failed >&2; }} | sort; echo ok"
        );
        let job = Resting::start(cluster, &script)?;
        spread(cluster, &job).with_context(|| {
            let line = "clusterctl ps; clusterctl balance; clusterctl events | tail -n 40";
            cluster.sh(1, line).unwrap_or_default()
        })
    })
}

fn spread(cluster: &Cluster, job: &Resting<'_>) -> Result<()> {
    job.says(":", "computing")?;
    eventually("two workers on each node", SOON * 3, || {
        let mut all = cluster.processes(1)?;
        all.retain(|it| it.job == job.job && it.command.starts_with(PYTHON));
        let on = |node| all.iter().filter(|it| it.node == node).count();
        // The workers' parent waits at home.
        Ok((["node1", "node2", "node3"].map(on) == [3, 2, 2]).then_some(()))
    })?;
    let said = job.says("touch spread", "ok")?;
    // Each has two busy threads, so noise in the demand can still move one of them.
    let [at_home, away] =
        ["at home", "away"].map(|word| said.lines().filter(|it| *it == word).count());
    ensure!(at_home + away == 6 && away >= 3, "the workers printed: {said}");
    let returns = forced_returns(cluster, job.job)?;
    ensure!(returns.is_empty(), "a worker needed its home: {returns:?}");
    Ok(())
}
