//! `clusterctl status --test`, with which an administrator tries a new cluster out.

use anyhow::{ensure, Context, Result};

use crate::support::cluster::{as_user, eventually, exit, Cluster, SOON};
use crate::support::network::between;
use crate::support::swap::{lend_on, Swapped};
use crate::support::trial::{self, Report};
use crate::switch::Faults;

const UNHEALTHY: i32 = 11;

/// `status --test` passes beside another job.
pub(crate) fn passes(cluster: &mut Cluster) -> Result<()> {
    cluster.fails(1, &as_user("clusterctl status --test"), exit::DENIED, "needs root")?;
    lend_on(cluster, &[2, 3])?;
    // Its pages are cold, so they would be the first to leave.
    let bystander = Swapped::begin_on(cluster, 2, "/home/user/trial-bystander.out", 1)?;
    trial::passes(cluster, &[2])?;
    ensure!(cluster.memory(2, 2)?.swapped_bytes == 0, "pages of another job have left");
    bystander.is_intact(cluster)?;
    bystander.end(cluster)
}

/// `status --test` spares a cordoned node, cleans up when it is killed, and names a link that drops
/// large packets.
pub(crate) fn faults(cluster: &mut Cluster) -> Result<()> {
    lend_on(cluster, &[2, 3])?;
    cluster.sh(1, "clusterctl cordon node3")?;
    let result = killed(cluster);
    cluster.sh(1, "clusterctl uncordon node3")?;
    result?;
    drops_large_packets(cluster)
}

/// The test is stopped while its detached job runs, which no hangup would end, and then killed.
/// That job lives only until it is saved, so the test stops when it creates the file for that.
fn killed(cluster: &Cluster) -> Result<()> {
    const LOG: &str = "/var/tmp/trial.log";
    const TRACE: &str = "/var/tmp/trial.trace";
    let stop = format!("strace -D -o {TRACE} -P /var/tmp -e inject=open,openat:signal=STOP");
    // In the session of ssh, the stopped process would get SIGHUP at its end.
    let start = format!("setsid {stop} clusterctl status --test </dev/null >{LOG} 2>&1 & echo $!");
    let pid = cluster.sh(1, &start)?;
    let stopped = eventually("the test to stop", SOON * 2, || {
        let trace = cluster.sh(1, &format!("cat {TRACE} || :"))?;
        Ok(trace.contains("stopped by SIGSTOP").then_some(()))
    });
    let progress = cluster.sh(1, &format!("cat {LOG} && rm -f {LOG} {TRACE}"))?;
    stopped.with_context(|| format!("the test has printed: {progress}"))?;
    ensure!(trial::has_process(cluster, "--detached")?, "it has stopped elsewhere: {progress}");
    cluster.sh(1, &format!("kill -KILL {pid}"))?;
    ensure!(progress.contains("start node3: skipped"), "it has ignored the cordon: {progress}");
    eventually("the jobs of the killed test to end", SOON, || {
        Ok((!trial::has_process(cluster, "")?).then_some(()))
    })
}

fn drops_large_packets(cluster: &mut Cluster) -> Result<()> {
    between(cluster, 1, 3, Faults { frame_max: 1400, ..Faults::default() })?;
    let report = Report::of(cluster, UNHEALTHY);
    cluster.instance().link_clear()?;
    let report = report?;
    let why = &report.has("links", (1, None), "failed")?.detail;
    let is_named = why.contains("large packets are dropped") && why.contains("node3");
    ensure!(is_named && !why.contains("node2"), "the cause is given as: {why}");
    cluster.sees_up(1, cluster.len())
}
