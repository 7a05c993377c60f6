//! Workers that use numpy as pip installs it, whose OpenBLAS sets a NUMA memory policy.

use anyhow::{ensure, Context, Result};

use crate::support::away::forced_returns;
use crate::support::balancer::forget_failures;
use crate::support::cluster::{eventually, Cluster, SOON};
use crate::support::resting::Resting;
use crate::support::scripts;
use crate::support::software::{with_software, PYTHON};

/// Six workers spread over the three nodes by themselves, stay there, and get exact results.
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
    let expected = "ready\ncomputing\nat home\nat home\naway\naway\naway\naway\nok";
    ensure!(said == expected, "the workers printed: {said}");
    let returns = forced_returns(cluster, job.job)?;
    ensure!(returns.is_empty(), "a worker needed its home: {returns:?}");
    Ok(())
}
