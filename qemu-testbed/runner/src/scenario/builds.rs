//! A parallel `make` of a real C project over all nodes.

use std::time::Duration;

use anyhow::{ensure, Context, Result};

use super::cluster::{as_user, eventually, Cluster, Event, PROGRAMS, SOON};
use crate::process::quote;

/// Emulated compilers take their time.
const BUILD: Duration = Duration::from_secs(900);
/// So much of a processor's time a build takes: enough to be spread, and to lose a node amid it.
const BUILD_S: u32 = 25;
/// A digest of everything that a build leaves behind.
pub(crate) const DIGEST: &str = "cd build && sha256sum $(sort targets) | sha256sum";

/// Fills each CPU of the home with a program that counts as a compiler, so that the next one is
/// placed. They sleep until the file `go` exists. The text has no single quotes.
pub(super) const FILL_HOME: &str = "cp /bin/dash cc1plus; for cpu in $(seq $(nproc)); do \
    ./cc1plus -c \":>full$cpu; until [ -e go ]; do sleep 1; done\" & \
    until [ -e full$cpu ]; do sleep 0.2; done; done";

/// The compilers run everywhere; the bytes are those of a build on one node.
pub(crate) fn build(cluster: &mut Cluster) -> Result<()> {
    let wanted = local_digest(cluster)?;
    let before = placed(cluster)?;
    let job = start(cluster)?;
    cluster.ended(1, job, BUILD)?;
    check(cluster, &wanted)?;
    let after = placed(cluster)?;
    for node in 2..=cluster.len() {
        let run = after[node - 1] - before[node - 1];
        ensure!(run > 0, "node{node} ran no compiler");
    }
    Ok(())
}

/// A node dies in the middle: its children run again elsewhere, the bytes are the same.
pub(crate) fn node_killed(cluster: &mut Cluster) -> Result<()> {
    let wanted = local_digest(cluster)?;
    let job = start(cluster)?;
    eventually("a compiler on node3", SOON, || {
        let mut all = cluster.processes(1)?.into_iter();
        Ok(all.find(|p| p.job == job && p.node == "node3"))
    })?;
    cluster.kill(3)?;
    cluster.ended(1, job, BUILD)?;
    check(cluster, &wanted)?;
    let again = cluster.events(1)?.into_iter().rev().find(|e| e.kind == "placed-again");
    again.context("no event says that a lost child ran again")?;
    cluster.start(3)
}

/// What has written into a pipe fails with its node; what has only warned runs again.
pub(crate) fn pipe_node_killed(cluster: &mut Cluster) -> Result<()> {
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

/// A build without Holon, in the same folder, so that paths in the objects are the same.
pub(crate) fn local_digest(cluster: &Cluster) -> Result<String> {
    let made = format!("test -e project/targets || {PROGRAMS}/project project {BUILD_S}");
    cluster.sh(1, &as_user(&made))?;
    let known = cluster.capture(1, "cat /home/user/build.digest")?;
    if known.status.success() {
        return Ok(String::from_utf8_lossy(&known.stdout).trim().to_owned());
    }
    cluster.sh(1, &as_user(&format!("{FRESH} && cd build && make -j2 $(cat targets)")))?;
    cluster.sh(1, &as_user(&format!("{DIGEST} | tee ../build.digest")))
}

/// The project as it was made.
pub(crate) const FRESH: &str = "rm -rf build && cp -a project build";

fn start(cluster: &Cluster) -> Result<u32> {
    cluster.sh(1, &as_user(FRESH))?;
    let script = "cd build && make -j6 $(cat targets) >../build.log 2>&1; \
                  echo $? >../build.status";
    cluster.run(1, &format!("-- sh -c {}", quote(script)))
}

fn check(cluster: &Cluster, wanted: &str) -> Result<()> {
    let status = cluster.sh(1, "cd /home/user && cat build.status && tail -n 5 build.log")?;
    ensure!(status.starts_with("0\n"), "make failed: {status}");
    let got = cluster.sh(1, &as_user(DIGEST))?;
    ensure!(got == wanted, "the build's bytes differ from a local build's");
    Ok(())
}

/// How many placed execs each node has run so far.
fn placed(cluster: &Cluster) -> Result<Vec<usize>> {
    let events = cluster.events(1)?;
    let to = |node: usize| {
        let name = format!("node{node}");
        let there = |event: &&Event| event.kind == "placed" && event.to.as_ref() == Some(&name);
        events.iter().filter(there).count()
    };
    Ok((1..=cluster.len()).map(to).collect())
}
