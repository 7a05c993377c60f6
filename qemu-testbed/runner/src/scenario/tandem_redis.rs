//! The clients of a server that runs in tandem keep their connections, and lose no write.

use anyhow::{ensure, Context, Result};

use crate::support::cluster::{as_user, eventually, Cluster, SOON};
use crate::support::counters;
use crate::support::ledger::{is_protected, is_protected_in};
use crate::support::redis::{Redis, CLIENT_NODE, FOUR};

const DAEMONIZED_ADDRESS: &str = "10.77.0.124";

/// The daemon of the server's node restarts, and the node loses power. The server then goes through
/// a move and a rollback, and exits. A second server, which daemonizes, shares the power cut.
pub(crate) fn run(cluster: &mut Cluster) -> Result<()> {
    let redis = Redis::start(cluster, "--tandem", "lasting fresh pages")?;
    let job = redis.server;
    redis.answers(cluster, 3)?;
    println!("{}", is_protected(cluster, CLIENT_NODE, job, |_| true)?["checkpoint"]);

    cluster.sh(1, "systemctl restart holond")?;
    redis.answers(cluster, 2).context("after a restart of the daemon")?;
    // Otherwise the power cut would test only the commits that go through the log.
    eventually("a stream of checkpoints", SOON, || {
        let notes = cluster.capture(1, &format!("ls /var/lib/holon/streams/{job}.*"))?;
        Ok((!notes.stdout.is_empty()).then_some(()))
    })?;

    let daemonized = write_to_daemonized(cluster)?;
    let row = collects_packets(cluster, |cluster| {
        cluster.kill(1)?;
        is_protected(cluster, CLIENT_NODE, job, |row| row["home"] != "node1")
    })?;
    ensure!(row["restarts"] == 1, "it was not restored exactly once: {row}");
    redis.answers(cluster, 2).context("after the power cut")?;
    println!("the connections have survived the power cut");
    check_daemonized(cluster, daemonized)?;

    let other = if row["home"] == "node2" { 3 } else { 2 };
    for line in [
        as_user(&format!("clusterctl job move {job} --to node{other}")),
        as_user(&format!("clusterctl restore {job}")),
    ] {
        cluster.sh(other, &line)?;
        redis.answers(cluster, 2).with_context(|| format!("after `{line}`"))?;
        println!("and `{line}`");
    }
    redis.finish(cluster)?;
    cluster.start(1)
}

/// Checks that the new home gets the server's packets before the server is restored. The clients
/// retransmit too seldom to show that, so both candidates send datagrams.
fn collects_packets<T>(
    cluster: &mut Cluster,
    takeover: impl FnOnce(&mut Cluster) -> Result<T>,
) -> Result<T> {
    let total = |cluster: &Cluster| -> Result<u64> {
        [2, 3].into_iter().map(|node| counters::read(cluster, node, "address/collected")).sum()
    };
    let before = total(cluster)?;
    let knock = format!("while :; do echo >/dev/udp/{FOUR}/9; sleep 0.2; done");
    for node in [2, 3] {
        cluster.sh(node, &format!("systemd-run --collect --unit knock bash -c '{knock}'"))?;
    }
    let result = takeover(cluster);
    for node in [2, 3] {
        cluster.sh(node, "systemctl stop knock")?;
    }
    let value = result?;
    ensure!(total(cluster)? > before, "no packet has reached the new home during the restore");
    Ok(value)
}

/// Starts a server on node1 whose command exits at once, and has it acknowledge five writes.
fn write_to_daemonized(cluster: &Cluster) -> Result<u32> {
    let options = format!("--tandem --addr {DAEMONIZED_ADDRESS}/24 --cwd /tmp");
    let command = "redis-server --protected-mode no --daemonize yes";
    let job = cluster.run(1, &format!("{options} -- {command}"))?;
    is_protected_in(cluster, CLIENT_NODE, job, "finishing", |_| true)?;
    let replies = ask_daemonized(cluster, CLIENT_NODE, "-r 5 incr count")?;
    ensure!(replies == "1\n2\n3\n4\n5", "the daemonized server has replied {replies:?}");
    Ok(job)
}

/// Checks that the restored server has those writes, and shuts it down.
fn check_daemonized(cluster: &Cluster, job: u32) -> Result<()> {
    let row = is_protected_in(cluster, CLIENT_NODE, job, "finishing", |it| it["home"] != "node1")?;
    // A node cannot reach the addresses of its own jobs.
    let node = if row["home"] == "node2" { 3 } else { 2 };
    let count = ask_daemonized(cluster, node, "get count")?;
    ensure!(count == "5", "after five acknowledged writes, the count is {count:?}");
    println!("the daemonized server has kept its writes");
    let wait = format!("timeout 120 clusterctl job wait {job}");
    cluster.sh(node, &format!("{} && {wait}", redis_cli("shutdown nosave"))).map(drop)
}

/// The server's log is empty, so only a reply shows that it listens.
fn ask_daemonized(cluster: &Cluster, node: usize, words: &str) -> Result<String> {
    eventually("the daemonized server to reply", 2 * SOON, || {
        Ok((cluster.capture(node, &redis_cli("ping"))?.stdout == b"PONG\n").then_some(()))
    })?;
    cluster.sh(node, &redis_cli(words))
}

fn redis_cli(words: &str) -> String {
    format!("timeout 120 redis-cli -h {DAEMONIZED_ADDRESS} {words}")
}
