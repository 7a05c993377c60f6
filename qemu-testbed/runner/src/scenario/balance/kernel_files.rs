//! `/proc`, `/sys` and `/dev` are the home's on every node, and their open files move.

use anyhow::{ensure, Result};

use crate::support::cluster::Cluster;
use crate::support::resting::Resting;
use crate::support::{away, scripts};

pub(super) fn run(cluster: &mut Cluster) -> Result<()> {
    let script = scripts::installed(cluster, "balance/kernel_files.py")?;
    // The shell stays at home, as the parent and the leader of a session with a terminal.
    let job = Resting::start_with(cluster, "-t", &format!("{script} || echo failed"))?;
    let id = cluster.find(1, job.job, "python3")?;
    let mut said = String::new();
    for (stop, node) in ["node2", "node3", "node1"].into_iter().enumerate() {
        cluster.sh(1, &format!("clusterctl migrate {id} --to {node}"))?;
        said = job.says(&format!(":>go{stop}"), &format!("ready{}", stop + 1))?;
        if node != "node1" {
            let returns = away::forced_returns(cluster, job.job)?;
            let stayed = returns.is_empty() && cluster.alive(1, &id)?.node == node;
            ensure!(stayed, "it has left {node}: {returns:?}\n{said}");
        }
    }
    ensure!(!said.contains("wrong:"), "{said}");
    Ok(())
}
