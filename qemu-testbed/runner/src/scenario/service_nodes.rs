//! A service sees the `/etc` of its present node, and runs on a full disk if it has no other place.

use anyhow::{ensure, Result};

use crate::support::cluster::{eventually, Cluster, SOON};
use crate::support::homes::field;

const SETTING: &str = "/etc/service-setting";
const FILLER: &str = "/var/lib/filler";

pub(crate) fn run(cluster: &mut Cluster) -> Result<()> {
    for node in 1..=3 {
        cluster.sh(node, &format!("echo of-node{node} >{SETTING}"))?;
    }
    let command = format!("sh -c 'exec sleep 100000 3<{SETTING}'");
    let job = cluster.run(1, &format!("--restart always --name reader --on node1 -- {command}"))?;
    let result = configuration(cluster, job).and_then(|()| full_disk(cluster, job));
    cluster.sh(2, &format!("rm -f {FILLER}"))?;
    result?;
    cluster.sh(1, &format!("clusterctl job kill {job} -s KILL"))?;
    cluster.ended(1, job, SOON)?;
    (1..=3).try_for_each(|node| cluster.sh(node, &format!("rm {SETTING}")).map(drop))
}

fn configuration(cluster: &Cluster, job: u32) -> Result<()> {
    for node in [3, 2] {
        cluster.sh(1, &format!("clusterctl job move {job} --to node{node}"))?;
        cluster.sh(node, &format!("echo edited{node} >{SETTING}"))?;
        let script = format!("cat {SETTING} /proc/$(pgrep -x sleep)/fd/3");
        let seen = cluster.sh(node, &format!("clusterctl job exec {job} -- sh -c '{script}'"))?;
        ensure!(seen == format!("edited{node}\nof-node1"), "on node{node} it reads {seen:?}");
    }
    ensure!(field(cluster, job, "restarts")? == 0, "a move has restarted it");
    Ok(())
}

fn reports(cluster: &Cluster, text: &str) -> Result<()> {
    eventually(&format!("status to say {text:?}"), SOON, || {
        let output = cluster.capture(1, "clusterctl status 2>&1")?;
        let is_said = String::from_utf8_lossy(&output.stdout).contains(text);
        Ok((is_said && output.status.code() == Some(11)).then_some(()))
    })
}

/// The service is on node2.
fn full_disk(cluster: &Cluster, job: u32) -> Result<()> {
    // The loop also uses up the blocks that are reserved for root.
    let grow = format!("fallocate -o $(stat -c %s {FILLER}) -l $step {FILLER} 2>&-");
    let fill = format!("for step in 1G 64M 4M 256K 4K; do while {grow}; do :; done; done");
    cluster.sh(2, &format!("sync; touch {FILLER}; {fill}"))?;
    reports(cluster, "node2 has a full disk")?;
    cluster.sh(1, "for node in node1 node2 node3; do clusterctl cordon $node || exit; done")?;
    cluster.sh(1, &format!("clusterctl job kill {job} -s USR1"))?;
    reports(cluster, "run `clusterctl uncordon node1`")?;
    cluster.sh(1, "clusterctl uncordon node2")?;
    eventually("a restart on the full disk", SOON, || {
        Ok((field(cluster, job, "state")? == "running").then_some(()))
    })?;
    ensure!(field(cluster, job, "home")? == "node2", "it runs on a cordoned node");
    cluster.sh(1, "clusterctl uncordon node1 && clusterctl uncordon node3").map(drop)
}
