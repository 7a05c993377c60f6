//! Scenarios for `ps`, `kill` and `renice` inside a job whose processes run on other nodes.

use anyhow::{ensure, Result};

use crate::place;
use crate::support::cluster::Cluster;
use crate::support::resting::Resting;
use crate::support::scenario::{long, Scenario};
use crate::support::scripts::play;

pub(crate) const ALL: &[Scenario] = &[long("balance-ps", ps_and_kill)];

/// A tree moves away. At home, `ps` shows its descendants with their CPU time, signals reach them,
/// and the tree can return although its PIDs are in use there. Other calls on them recall it.
fn ps_and_kill(cluster: &mut Cluster) -> Result<()> {
    let script = place::repo().join("qemu-testbed/scenario/balance/ps.sh");
    cluster.push(1, &script, "/var/tmp/ps.sh")?;
    let job = Resting::start_with(cluster, "--balance", "sh /var/tmp/ps.sh")?;
    let tree = cluster.find(1, job.job, "dash /var/tmp/ps.sh tree")?;
    cluster.migrate(&tree, 2)?;
    job.says(":>moved", "listed")?;

    // Holon's own commands must see the processes, and not their proxies.
    let sleeper = cluster.find(1, job.job, "sleep 1001")?;
    cluster.sees_on(1, &sleeper, 2)?;
    cluster.sh(1, &format!("clusterctl explain {sleeper} -o json | grep -q node2"))?;

    job.says(":>signal", "signalled")?;
    cluster.sees_on(1, &tree, 2)?;
    cluster.migrate(&tree, 1)?;
    cluster.sees_on(1, &sleeper, 1)?;
    let said = job.finish()?;
    ensure!(said == "ready\nlisted\nsignalled\nok", "the job printed: {said}");
    play(cluster, "balance/recalls.py")
}
