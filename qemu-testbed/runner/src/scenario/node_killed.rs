//! A node loses power while it runs processes.

use anyhow::{ensure, Context, Result};

use crate::support::cluster::{eventually, Cluster, PROGRAMS, SOON};
use crate::support::counting::{self, finished};

/// The surrogate of a lost body exits with status 245, a job with `--restart exec` runs again, and
/// other jobs are unaffected.
pub(crate) fn run(cluster: &mut Cluster) -> Result<()> {
    let script = format!(
        "{PROGRAMS}/counter /home/user/body.out 100000 300000; echo $? >/home/user/body.status"
    );
    let job = cluster.run(1, &format!("-- sh -c '{script}'"))?;
    let id = cluster.find(1, job, "counter")?;
    cluster.migrate(&id, 3)?;
    let bystander =
        cluster.run(1, &format!("-- {}", counting::idle_command("/home/user/other.out")))?;
    let again = cluster.run(
        1,
        &format!("--on node3 --restart exec -- {}", counting::idle_command("/home/user/again.out")),
    )?;
    cluster.find(1, again, "counter")?;
    cluster.kill(3)?;
    cluster.sees_up(1, 2)?;
    cluster.sees_up(2, 2)?;
    cluster.ended(1, job, SOON)?;
    let status = cluster.sh(1, "cat /home/user/body.status")?;
    ensure!(status == "245", "the shell's wait saw status {status}, not 245");
    cluster.event(1, "node-lost", &id)?.context("no event says that the process was lost")?;
    let moved = eventually("the job to run again elsewhere", SOON, || {
        Ok(cluster.processes(1)?.into_iter().find(|p| p.job == again))
    })?;
    ensure!(moved.node != "node3", "the job is shown on the dead node");
    let node = if moved.node == "node1" { 1 } else { 2 };
    finished(cluster, 1, bystander, "/home/user/other.out")?;
    finished(cluster, node, again, "/home/user/again.out")?;
    cluster.start(3)
}
