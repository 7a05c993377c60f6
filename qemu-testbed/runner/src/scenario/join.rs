//! Forms and changes a cluster with `clusterctl init`, `join` and `node remove`.

use anyhow::{ensure, Result};

use crate::support::cluster::{as_user, eventually, Cluster, SOON};
use crate::support::joining::{self, is_healthy, INIT};
use crate::support::{counting, network};
use crate::switch::Faults;

const CREATE: &str = "clusterctl token create";
const DAEMON_PID: &str = "systemctl show --value -p MainPID holond";
const SERVER: &str = "--restart exec --no-balance -- sleep 100000";
/// Exit statuses.
const FAILURE: i32 = 1;
const USAGE: i32 = 2;
const REFUSED: i32 = 5;
const DENIED: i32 = 9;

/// Bad tokens get nowhere, the cluster grows under a running job, and two nodes with a witness fail
/// over. The failed node is then removed. `holond check` runs before and after joining.
pub(crate) fn grow(cluster: &mut Cluster) -> Result<()> {
    fails(cluster, 1, CREATE, REFUSED, "listed by hand")?;
    fails(cluster, 1, INIT, REFUSED, "already a node")?;
    joining::unconfigure(cluster)?;
    let output = cluster.sh(1, INIT)?;
    let [first, _] = joining::commands(&output)?;
    let short_lived = cluster.sh(1, &format!("{CREATE} --ttl 1s"))?;
    let (daemon, job) = (cluster.sh(1, DAEMON_PID)?, cluster.run(1, SERVER)?);
    fails(cluster, 1, &as_user(CREATE), DENIED, "root")?;
    // The token is not bound to the machine that is checked with it.
    let check = format!("echo {} | holond check --token", first.replace("clusterctl join ", ""));
    let found = ["node1 reaches UDP port 7788", "features as node1", "on node1", "that of node1"];
    passes(cluster, 3, &check, &found)?;
    cluster.sh(2, first)?;
    passes(cluster, 3, &check, &["already been used", "not compared"])?;

    fails(cluster, 3, &first[..first.len() - 2], USAGE, "mistyped")?;
    fails(cluster, 3, first, DENIED, "clusterctl node remove node2")?;
    fails(cluster, 3, &format!("clusterctl join {short_lived}"), DENIED, "expired")?;
    cluster.sh(3, "! test -e /etc/holon/nodes.toml")?;
    has_peers(cluster, 1, 1)?;

    let token = cluster.sh(2, CREATE)?;
    cluster.sh(3, &format!("echo {token} | clusterctl join --witness -"))?;
    (1..=3).try_for_each(|node| is_healthy(cluster, node, 3))?;
    ensure!(cluster.sh(1, DAEMON_PID)? == daemon, "the daemon of node1 was restarted");
    runs(cluster, job, 1, 0)?;
    let found = ["good: 3 nodes", "node3 is reachable", "features as node1, node3", "on node3"];
    passes(cluster, 2, "holond check", &found)?;
    passes(cluster, 2, &as_user("/usr/sbin/holond check --machine"), &["may not read all"])?;
    cluster.sh(2, &as_user("/usr/sbin/holond check; test $? = 1"))?;
    moves_through_wireguard(cluster)?;

    isolate(cluster, 1, true)?;
    runs(cluster, job, 2, 1)?;
    cluster.sh(3, "clusterctl node remove node1")?;
    isolate(cluster, 1, false)?;
    for node in [2, 3] {
        has_peers(cluster, node, 1)?;
        is_healthy(cluster, node, 2)?;
    }
    runs(cluster, job, 2, 1)?;
    end(cluster, job)?;
    joining::restore(cluster)
}

fn moves_through_wireguard(cluster: &Cluster) -> Result<()> {
    const FILE: &str = "/home/user/joined.out";
    let encryption = cluster.json(1, "status")?["encryption"].take();
    ensure!(encryption["mode"] == "wireguard", "a new cluster has the encryption {encryption}");
    let job = cluster.run(1, &format!("-- {}", counting::command(FILE)))?;
    cluster.migrate(&cluster.find(1, job, "counter")?, 2)?;
    counting::finished(cluster, 1, job, FILE)
}

/// After a [`reboot`], the founder is removed while it is up and joins again, another node is lost
/// for good, and the cluster shrinks to one node.
pub(crate) fn shrink(cluster: &mut Cluster) -> Result<()> {
    joining::unconfigure(cluster)?;
    joining::form(cluster, false)?;
    reboot(cluster)?;
    let (job, bound) = (cluster.run(2, SERVER)?, cluster.run(1, "-- sleep 100000")?);
    fails(cluster, 1, "clusterctl node remove node1", REFUSED, "itself")?;
    fails(cluster, 2, "clusterctl node remove node1", REFUSED, "stays cordoned")?;
    end(cluster, bound)?;
    cluster.sh(2, "clusterctl node remove node1")?;
    is_healthy(cluster, 3, 2)?;
    runs(cluster, job, 2, 0)?;

    let force = "holond force-membership --without node3";
    fails(cluster, 2, force, FAILURE, "is connected to node3")?;
    cluster.sh(3, "holond reset")?;
    cluster.sees_up(2, 1)?;
    cluster.sh(2, force)?;
    is_healthy(cluster, 2, 1)?;

    cluster.sh(1, &format!("clusterctl join {}", cluster.sh(2, CREATE)?))?;
    let id = cluster.find(2, job, "sleep")?;
    cluster.migrate(&id, 1)?;
    cluster.sh(2, "clusterctl node remove node1")?;
    is_healthy(cluster, 2, 1)?;
    cluster.sees_on(2, &id, 2)?;
    end(cluster, job)?;
    joining::restore(cluster)
}

/// A node loses power just after it has joined, and misses a change of the list of nodes. It comes
/// back with its vote.
fn reboot(cluster: &mut Cluster) -> Result<()> {
    cluster.kill(3)?;
    cluster.sees_up(1, 2)?;
    fails(cluster, 1, "holond force-membership --without node3", FAILURE, "has a quorum")?;
    cluster.sh(1, "echo 'speed = 2.0' >>/etc/holon/nodes.toml && systemctl restart holond")?;
    let has_change = |cluster: &Cluster, node| {
        let line = "grep -q 'speed_percent.:200' /var/lib/holon/nodes.json";
        eventually(&format!("the new list on node{node}"), SOON, || Ok(cluster.sh(node, line).ok()))
    };
    has_change(cluster, 2)?;
    cluster.boot(3)?;
    has_change(cluster, 3)?;
    is_healthy(cluster, 3, 3)?;
    cluster.sh(1, "systemctl stop holond")?;
    eventually("node2 and node3 to have a quorum", SOON, || Ok(cluster.sh(3, CREATE).ok()))?;
    cluster.sh(1, "systemctl start holond")?;
    (1..=3).try_for_each(|node| is_healthy(cluster, node, 3))
}

fn fails(cluster: &Cluster, node: usize, line: &str, status: i32, words: &str) -> Result<()> {
    let output = cluster.capture(node, line)?;
    let said = String::from_utf8_lossy(&output.stderr);
    ensure!(
        output.status.code() == Some(status) && said.contains(words),
        "node{node}: `{line}` should fail with {status} and {words:?}, but had {}: {said}",
        output.status
    );
    Ok(())
}

fn passes(cluster: &Cluster, node: usize, line: &str, phrases: &[&str]) -> Result<()> {
    let said = cluster.sh(node, line)?;
    let has_all = phrases.iter().all(|it| said.contains(it));
    ensure!(has_all, "node{node}: `{line}` should print {phrases:?}, but printed: {said}");
    Ok(())
}

fn has_peers(cluster: &Cluster, node: usize, count: usize) -> Result<()> {
    eventually(&format!("{count} WireGuard peers on node{node}"), SOON, || {
        Ok((cluster.sh(node, "wg show holon0 peers")?.lines().count() == count).then_some(()))
    })
}

fn runs(cluster: &Cluster, job: u32, home: usize, restarts: u32) -> Result<()> {
    let row = eventually(&format!("job {job} to run on node{home}"), 2 * SOON, || {
        let row = cluster.json(2, &format!("job show {job}"))?;
        Ok((row["state"] == "running" && row["home"] == format!("node{home}")).then_some(row))
    })?;
    ensure!(row["restarts"] == restarts, "expected {restarts} restarts: {row}");
    Ok(())
}

fn end(cluster: &Cluster, job: u32) -> Result<()> {
    cluster.sh(2, &format!("clusterctl job kill {job}"))?;
    cluster.ended(2, job, SOON)
}

fn isolate(cluster: &mut Cluster, node: usize, down: bool) -> Result<()> {
    let mut others = (1..=3).filter(|other| *other != node);
    others.try_for_each(|it| {
        network::between(cluster, node, it, Faults { down, ..Faults::default() })
    })
}
