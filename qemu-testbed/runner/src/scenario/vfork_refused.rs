//! Processes that share an address space cannot move.

use anyhow::{ensure, Result};

use crate::support::cluster::{eventually, Cluster, PROGRAMS, SOON};

/// Both a parent that waits in `vfork` and its child are refused.
pub(crate) fn run(cluster: &mut Cluster) -> Result<()> {
    let job = cluster.run(1, &format!("-- {PROGRAMS}/tight vfork"))?;
    cluster.find(1, job, "tight")?;
    let ids = eventually("the child", SOON, || {
        let all = cluster.processes(1)?.into_iter().filter(|process| process.job == job);
        let ids: Vec<_> = all.map(|process| process.id).collect();
        Ok((ids.len() == 2).then_some(ids))
    })?;
    for id in ids {
        let output = cluster.capture(2, &format!("clusterctl migrate {id} --to node3"))?;
        let said = String::from_utf8_lossy(&output.stderr).to_lowercase();
        ensure!(output.status.code() == Some(5), "status {:?}: {said}", output.status);
    }
    cluster.sh(1, &format!("clusterctl job kill {job}"))?;
    cluster.ended(1, job, SOON)
}
