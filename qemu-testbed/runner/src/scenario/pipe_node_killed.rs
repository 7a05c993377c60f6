//! Which placed programs run again after their node has failed.

use anyhow::{ensure, Result};

use crate::process::quote;
use crate::support::cluster::{eventually, Cluster, SOON};

/// A program that has written to a pipe fails with its node. One that has only written to its
/// standard error runs again.
pub(crate) fn run(cluster: &mut Cluster) -> Result<()> {
    let wait = "until [ -e go ]; do sleep 2; done";
    let script = format!(
        "mkdir piped; cd piped; cp /bin/dash cc1; for fd in 1 2; do for n in 1 2 3 4 5 6; do \
         (./cc1 -c \"echo $n >&$fd; {wait}\" 2>>said.$fd; echo $? >>ends.$fd) | cat >>said.$fd & \
         until grep -qsx $n said.$fd; do sleep 0.2; done; done; done; touch ready; wait"
    );
    let job = cluster.run(1, &format!("-- sh -c {}", quote(&script)))?;
    let there = |cluster: &Cluster, line| cluster.sh(1, &format!("cd /home/user/piped && {line}"));
    eventually("all to have spoken", SOON * 3, || Ok(there(cluster, "test -e ready").ok()))?;
    cluster.kill(3)?;
    cluster.sees_up(1, 2)?;
    there(cluster, "touch go")?;
    cluster.ended(1, job, SOON)?;
    let piped = there(cluster, "echo $(sort said.1), $(sort -u ends.1)")?;
    ensure!(piped == "1 2 3 4 5 6, 0 245", "through pipes, and their ends: {piped}");
    let warned = there(cluster, "test $(wc -l <said.2) -gt 6 && sort -u ends.2 && rm -r $PWD")?;
    ensure!(warned == "0", "those that warned ended with {warned}");
    cluster.start(3)
}
