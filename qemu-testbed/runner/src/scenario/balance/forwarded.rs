//! Operations on the files that a moved process shares with its parent.

use anyhow::{ensure, Context, Result};

use crate::support::{away, cluster::Cluster, resting::Resting, scripts};

/// Each operation gives the same result as at home, without a return. Then one call that needs the
/// home takes the process there with its locks.
pub(super) fn run(cluster: &mut Cluster) -> Result<()> {
    let script = scripts::installed(cluster, "balance/forwarded.py")?;
    let job = Resting::start(cluster, &format!("{script} || echo failed"))?;
    let said = job.says(":", "ready")?;
    let pid = said.split_whitespace().last().context("the script has named no process")?;
    cluster.sh(1, &format!("clusterctl migrate {}.{pid} --to node2", job.job))?;
    let compared = job.says(":>moved", "compared");
    let returns = away::forced_returns(cluster, job.job)?;
    ensure!(returns.is_empty(), "it needed its home: {returns:?}; {compared:?}");
    compared.and_then(|_| job.finish()).map(drop)
}
