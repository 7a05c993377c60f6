//! This release takes over a cluster from what the previous one has left on its disks. Unlike the
//! other upgrades, this needs no build of that release.

use anyhow::{ensure, Result};

use crate::instance::ready;
use crate::place;
use crate::support::cluster::{eventually, Cluster, SOON};
use crate::support::joining;
use crate::support::module::AWAIT_INITS;

/// The state and the configuration of node1, and in `peers` the state of the other nodes.
const SAMPLE: &str = "tools/holond/tests/released/format-4";
const COPY: &str = "/var/tmp/format-4";
/// The highest job number in the sample.
const LAST_JOB: u32 = 5;

/// The old log elects a leader, the service runs again, and job records and numbers are kept.
pub(crate) fn run(cluster: &mut Cluster) -> Result<()> {
    joining::unconfigure(cluster)?;
    (1..=3).try_for_each(|node| install_sample(cluster, node))?;
    ready::start_daemons(cluster.instance())?;

    let ping = "clusterctl job exec cache -- redis-cli ping";
    eventually("the service to answer", 2 * SOON, || {
        Ok((cluster.capture(3, ping)?.stdout == b"PONG\n").then_some(()))
    })?;
    let service = cluster.json(3, "job show cache")?;
    let is_same = service["job"] == LAST_JOB && service["addresses"][0] == "10.77.0.99/24";
    ensure!(is_same, "the service has changed: {service}");
    for (job, name, status) in [(1, "first", 0), (2, "limited", 3), (3, "sim", 143)] {
        let row = cluster.json(2, &format!("job show {job}"))?;
        ensure!(row["name"] == name && row["status"] == status, "job {job} has changed: {row}");
    }
    // It was running when the sample was taken, and may not run twice.
    eventually("job 4 to be lost", SOON, || {
        Ok((cluster.json(1, "job show 4")?["state"] == "lost").then_some(()))
    })?;
    (1..=3).try_for_each(|node| joining::is_healthy(cluster, node, 3))?;
    let all = cluster.processes(3)?;
    let servers = all.iter().filter(|it| it.command.starts_with("redis-server")).count();
    let is_alone = servers == 1 && all.iter().all(|it| it.job == LAST_JOB);
    ensure!(is_alone, "only the service should run, and only once: {all:?}");
    let next = cluster.run_as_root(3, "-- true")?;
    // Without a quorum, a node would take a number from a range of its own, far above.
    ensure!((LAST_JOB + 1..100).contains(&next), "the next job has the number {next}");
    cluster.sh(3, &format!("clusterctl job wait {next}"))?;
    cluster.sh(3, "timeout 300 clusterctl service remove cache")?;
    // The module cannot be unloaded until the daemon has removed the service's network.
    (1..=3).try_for_each(|node| cluster.sh(node, AWAIT_INITS).map(drop))?;
    joining::restore(cluster)
}

fn install_sample(cluster: &Cluster, node: usize) -> Result<()> {
    cluster.push(node, &place::repo().join(SAMPLE), "/var/tmp")?;
    let own = if node == 1 { ".".to_owned() } else { format!("peers/node{node}") };
    let line = format!(
        "cd {COPY} && cp nodes.toml /etc/holon && cd {own} && rm -rf nodes.toml json peers && \
         cp -r . /var/lib/holon && rm -r {COPY}"
    );
    cluster.sh(node, &line).map(drop)
}
