//! A service's address is reachable from every node, outlasts faults of its link that a failover
//! would not cure, and works behind a switch that filters MAC addresses.

use anyhow::{ensure, Result};

use crate::support::cluster::{eventually, Cluster, SOON};

const START: &str = "timeout 200 clusterctl run --name db --restart always --on node1 \
                     --addr 10.78.0.7/24 --addr fd78::7/64 -- \
                     redis-server --protected-mode no --save ''";
const PING: &str = "for it in 10.78.0.7 fd78::7; do timeout 5 redis-cli -h $it ping || exit; done";
/// Succeeds on a node that has neither an interface nor a route for a service.
const IS_CLEAN: &str = "! { ip -br link; ip route; ip -6 route; } | grep holon-";
/// Puts a node into the service's network, which is apart from the cluster's traffic. As after
/// `ifup`, its IPv6 address is unusable until it has been checked for duplicates.
const IFUP: &str = "n=$(uname -n); n=${n#node}; ip link add link eth1 name lan type vlan id 78; \
                    ip link set lan up && ip address replace 10.78.0.$n/24 dev lan && \
                    ip address replace fd78::$n/64 dev lan";
const HOOK: &str = "/var/tmp/claim";

pub(crate) fn run(cluster: &mut Cluster) -> Result<()> {
    everywhere(cluster, IFUP)?;
    cluster.sh(1, START)?;
    answers(cluster)?;
    link_faults(cluster)?;
    move_to(cluster, 2, 1)?;

    cluster.instance().filter_macs()?;
    ensure!(!cluster.capture(3, PING)?.status.success(), "the switch lets a macvlan through");
    remove(cluster)?;
    let script = format!("#!/bin/sh\\necho $* >>{HOOK}.log\\n");
    everywhere(cluster, &format!("printf '{script}' >{HOOK} && chmod +x {HOOK}"))?;
    let keys = format!("job_interface = \"ipvlan\"\\naddress_hook = \"{HOOK}\"");
    configure(cluster, &format!("/^.holon/a {keys}"))?;
    filtered(cluster)?;

    remove(cluster)?;
    cluster.instance().link_clear()?;
    everywhere(cluster, &format!("ip link delete lan && rm -f {HOOK} {HOOK}.log"))?;
    configure(cluster, "/^job_interface/d; /^address_hook/d")
}

/// The run survives the replacement of its interface, and the loss of its link on all nodes.
fn link_faults(cluster: &Cluster) -> Result<()> {
    cluster.sh(1, &format!("ip link delete lan; {IFUP}"))?;
    answers(cluster)?;
    everywhere(cluster, "ip link set lan down")?;
    succeeds(cluster, 3, "clusterctl status 2>&1 | grep 'on node1: lan is down'")?;
    let row = cluster.json(3, "job show db")?;
    ensure!(row["service"]["health"] == "failing", "it has no link: {row}");
    everywhere(cluster, IFUP)?;
    answers(cluster)?;
    let status = "said=$(clusterctl status 2>&1) || [ $? = 11 ]";
    succeeds(cluster, 3, &format!("{status} && ! echo \"$said\" | grep 'lan is down'"))?;
    let row = cluster.json(3, "job show db")?;
    ensure!(row["restarts"] == 0, "it was restarted: {row}");
    Ok(())
}

fn filtered(cluster: &Cluster) -> Result<()> {
    let claims = |node, count| {
        let line = format!("[ $(grep -cx 'lan 10.78.0.7 fd78::7' {HOOK}.log) = {count} ]");
        succeeds(cluster, node, &line)
    };
    cluster.sh(1, START)?;
    answers(cluster)?;
    claims(1, 1)?;
    move_to(cluster, 2, 1)?;
    claims(2, 1)?;
    move_to(cluster, 1, 2)?;
    claims(1, 2)?;

    // The route must not outlast the service on a node whose daemon is gone.
    cluster.sh(1, "systemctl stop holond && systemctl kill -s KILL 'holon-job-*.scope'")?;
    let cleaned = succeeds(cluster, 1, IS_CLEAN);
    cluster.sh(1, "systemctl start holond")?;
    cleaned.and_then(|()| answers(cluster))
}

fn everywhere(cluster: &Cluster, line: &str) -> Result<()> {
    (1..=3).try_for_each(|node| cluster.sh(node, line).map(drop))
}

fn succeeds(cluster: &Cluster, node: usize, line: &str) -> Result<()> {
    eventually(&format!("`{line}` on node{node}"), SOON * 2, || {
        Ok(cluster.capture(node, line)?.status.success().then_some(()))
    })
}

fn answers(cluster: &Cluster) -> Result<()> {
    (1..=3).try_for_each(|node| succeeds(cluster, node, PING))
}

fn move_to(cluster: &Cluster, to: usize, from: usize) -> Result<()> {
    cluster.sh(3, &format!("clusterctl job move db --to node{to}"))?;
    succeeds(cluster, from, IS_CLEAN)?;
    answers(cluster)
}

fn remove(cluster: &Cluster) -> Result<()> {
    let wait = "clusterctl job wait db --timeout 2m; [ $? != 6 ]";
    cluster.sh(3, &format!("clusterctl job kill db && {{ {wait}; }}"))?;
    (1..=3).try_for_each(|node| succeeds(cluster, node, IS_CLEAN))
}

/// Edits nodes.toml with a script for `sed`.
fn configure(cluster: &Cluster, script: &str) -> Result<()> {
    let edit = format!("sed -i '{script}' /etc/holon/nodes.toml");
    everywhere(cluster, &format!("{edit} && systemctl restart holond"))?;
    cluster.sees_up(1, 3)
}
