//! A rolling upgrade of the kernel, the C library and Holon, under jobs that were all started on
//! node1.

use anyhow::{ensure, Context, Result};

use crate::support::cluster::Cluster;
use crate::support::homes::{Build, Worker, SERVER};
use crate::support::nfs::{mount, with_nfs};
use crate::support::scripts::play_on;
use crate::support::upgrades::{boot_other_release, replace, LIBC};

/// `portable.py` creates this file when the next node may be drained.
const WAITING: &str = "/var/tmp/servers-waiting";

/// node3 goes first and then stays cordoned, because it has the NFS server and the clients.
pub(crate) fn each_node(cluster: &mut Cluster) -> Result<()> {
    cluster.sh(1, &format!("clusterctl drain node{SERVER}"))?;
    boot_other_release(cluster, SERVER)?;
    replace(cluster, SERVER, LIBC, 1)?;
    with_nfs(cluster, SERVER, under_jobs)?;
    for node in 1..=cluster.len() {
        replace(cluster, node, LIBC, -1)?;
        cluster.kill(node)?;
        cluster.start(node)?;
    }
    cluster.sh(1, &format!("clusterctl uncordon node{SERVER}")).map(drop)
}

fn under_jobs(cluster: &mut Cluster) -> Result<()> {
    let (mut node, mut jobs) = (0, None);
    play_on(cluster, SERVER, "home/portable.py upgrade", WAITING, |cluster| {
        node += 1;
        if jobs.is_none() {
            jobs = Some((Worker::start(cluster, "", "")?, Build::start(cluster)?));
        }
        // On the debug kernel, the moves can take longer than the default timeout.
        let said =
            cluster.sh(SERVER, &format!("clusterctl drain --timeout 60m node{node} 2>&1"))?;
        println!("{said}");
        ensure!(said.ends_with("safe to power off: yes"), "node{node} is not drained");
        replace(cluster, node, LIBC, 1)?;
        boot_other_release(cluster, node)?;
        mount(cluster, node, SERVER)?;
        // `status` fails if it finds a problem, such as a version that does not fit.
        let resume = format!("clusterctl uncordon node{node} && clusterctl status && rm {WAITING}");
        cluster.sh(SERVER, &resume).map(drop)
    })?;
    let (worker, build) = jobs.context("no job was started")?;
    worker.finish(cluster)?;
    build.finish(cluster)
}
