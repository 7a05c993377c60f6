//! A server resumes with the pages that it needs for its next reply.

use anyhow::Result;

use crate::support::cluster::Cluster;
use crate::support::cold;
use crate::support::network::between;
use crate::support::scripts::installed;
use crate::switch::Faults;

pub(crate) fn run(cluster: &mut Cluster) -> Result<()> {
    let script = installed(cluster, "speed/hot.py")?;
    cold::forget(cluster, 1, "redis-server")?;
    let cases = "cold_target idle_client first_move relocation";
    println!("{}", cluster.sh(1, &format!("{script} {cases}"))?);
    between(cluster, 1, 2, Faults { loss: 0.02, dup: 0.02, reorder: 0.05, ..Faults::default() })?;
    println!("{}", cluster.sh(1, &format!("{script} bad_link"))?);
    cluster.instance().link_clear()
}
