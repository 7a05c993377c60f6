//! A node loses power while it runs processes.

pub(crate) mod batch;

use anyhow::{ensure, Context, Result};

use crate::process::quote;
use crate::support::cluster::{eventually, Cluster, PROGRAMS, SOON};
use crate::support::counting::{self, finished};

/// The parent of a lost process sees it killed, a job with `--restart exec` runs again, and
/// other jobs are unaffected. A placed program runs again unless it has written to a pipe.
pub(crate) fn run(cluster: &mut Cluster) -> Result<()> {
    let placed = start_placed(cluster)?;
    let script = format!(
        "{PROGRAMS}/counter /home/user/body.out 100000 300000; echo $? >/home/user/body.status"
    );
    let job = cluster.run(1, &format!("-- sh -c '{script}'"))?;
    let id = cluster.find(1, job, "counter")?;
    cluster.migrate(&id, 3)?;
    let bystander = cluster
        .run(1, &format!("--no-balance -- {}", counting::idle_command("/home/user/other.out")))?;
    let again = cluster.run(
        1,
        &format!(
            "--no-balance --on node3 --restart exec -- {}",
            counting::idle_command("/home/user/again.out")
        ),
    )?;
    cluster.find(1, again, "counter")?;
    cluster.kill(3)?;
    cluster.sees_up(1, 2)?;
    cluster.sees_up(2, 2)?;
    check_placed(cluster, placed)?;
    cluster.ended(1, job, SOON)?;
    let status = cluster.sh(1, "cat /home/user/body.status")?;
    ensure!(status == "137", "the shell's wait saw status {status}, not 137");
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

fn in_piped(cluster: &Cluster, line: &str) -> Result<String> {
    cluster.sh(1, &format!("cd /home/user/piped && {line}"))
}

/// Spreads six listed programs that have written to a pipe, and six that have only written to their
/// standard error.
fn start_placed(cluster: &Cluster) -> Result<u32> {
    let wait = "until [ -e go ]; do sleep 2; done";
    let script = format!(
        "mkdir piped; cd piped; cp /bin/dash cc1; for fd in 1 2; do for n in 1 2 3 4 5 6; do \
         (./cc1 -c \"echo $n >&$fd; {wait}\" 2>>said.$fd; echo $? >>ends.$fd) | cat >>said.$fd & \
         until grep -qsx $n said.$fd; do sleep 0.2; done; done; done; touch ready; wait"
    );
    let job = cluster.run(1, &format!("-- sh -c {}", quote(&script)))?;
    eventually("all to have spoken", SOON * 3, || Ok(in_piped(cluster, "test -e ready").ok()))?;
    Ok(job)
}

/// Those that have written to a pipe fail with their node, and the others run again.
fn check_placed(cluster: &Cluster, job: u32) -> Result<()> {
    in_piped(cluster, "touch go")?;
    cluster.ended(1, job, SOON)?;
    let piped = in_piped(cluster, "echo $(grep -vx Killed said.1 | sort), $(sort -u ends.1)")?;
    ensure!(piped == "1 2 3 4 5 6, 0 137", "through pipes, and their ends: {piped}");
    // dash reports a killed command while that command's redirections are still in place.
    let reported = in_piped(cluster, "grep -x Killed said.1 | wc -l")?;
    let killed = in_piped(cluster, "grep -x 137 ends.1 | wc -l")?;
    ensure!(reported == killed, "the shell has reported {reported} of {killed} killed programs");
    let warned = in_piped(cluster, "test $(wc -l <said.2) -gt 6 && sort -u ends.2 && rm -r $PWD")?;
    ensure!(warned == "0", "those that warned ended with {warned}");
    Ok(())
}
