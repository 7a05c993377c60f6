//! Blocking transfers that have begun end with the same result, and by the same timeout, however
//! often they are frozen. `transfers.c` checks the results.

use anyhow::{ensure, Context, Result};

use crate::support::cluster::{as_user, eventually, Cluster, PROGRAMS, SOON};

/// Longer than the time between two freezes, so a timeout that starts again at each never ends.
const TIMEOUT_S: u32 = 12;

/// Reads all command lines until the shell exits, which must not hold up a return.
const READER: &str =
    "while :; do cat /proc/[0-9]*/cmdline || :; done >/dev/null 2>&1 & trap \"kill $!\" EXIT;";

/// The job keeps moving, so its network sockets are real ones and proxies in turn.
pub(super) fn moved(cluster: &mut Cluster) -> Result<()> {
    let job = cluster.run(1, &format!("-- {PROGRAMS}/transfers {TIMEOUT_S} 127.0.0.1 tcp"))?;
    let mut node = 1;
    freeze_until_ended(cluster, job, |job| {
        node = node % 3 + 1;
        let reader = if node == 1 { READER } else { "" };
        let script = format!("sleep 1; {reader} clusterctl migrate {job} --to node{node}");
        cluster.sh(1, &script).map(|_| job)
    })
}

/// The job continues after one checkpoint, is restored from the next, and so on.
pub(super) fn saved(cluster: &mut Cluster) -> Result<()> {
    const ADDRESS: &str = "10.77.0.113";
    const FILE: &str = "/var/tmp/transfers.checkpoint";
    let program = format!("{PROGRAMS}/transfers {TIMEOUT_S} {ADDRESS}");
    let job = cluster.run(1, &format!("--portable --cwd / --addr {ADDRESS}/24 -- {program}"))?;
    let result = freeze_until_ended(cluster, job, |job| {
        let save = format!("sleep 1 && rm -f {FILE} && clusterctl checkpoint --to {FILE} {job}");
        cluster.sh(1, &as_user(&format!("{save} && {save} --stop")))?;
        cluster.ended(1, job, SOON)?;
        Ok(cluster.sh(1, &as_user(&format!("clusterctl restore {FILE}")))?.parse()?)
    });
    cluster.sh(1, &format!("rm -f {FILE}")).and(result)
}

/// `freeze` returns the number that the job has afterwards.
fn freeze_until_ended(
    cluster: &Cluster,
    mut job: u32,
    mut freeze: impl FnMut(u32) -> Result<u32>,
) -> Result<()> {
    let log = |job: u32| cluster.sh(1, &format!("clusterctl job logs {job}"));
    let says = |job: u32, word: &str| {
        let said = log(job)?;
        ensure!(!said.contains("failed"), "a check has failed");
        Ok(said.lines().any(|line| line == word).then_some(()))
    };
    let mut run = || {
        eventually("the calls to wait", SOON, || says(job, "ready"))?;
        eventually("the timeouts", SOON * 2, || {
            job = freeze(job)?;
            says(job, "ended")
        })?;
        cluster.sh(1, &format!("clusterctl job kill -s USR1 {job}"))?;
        eventually("the other calls", SOON, || says(job, "ok"))
    };
    let result = run();
    let said = log(job).unwrap_or_default();
    // It has usually ended already.
    let _ = cluster.capture(1, &format!("clusterctl job kill {job}"));
    result.map(|()| println!("{said}")).with_context(|| format!("the job has said:\n{said}"))
}
