//! The clients of a server that runs in tandem keep their connections, and lose no write.

use anyhow::{ensure, Context, Result};

use crate::support::cluster::{as_user, Cluster};
use crate::support::ledger::is_protected;
use crate::support::redis::{Redis, CLIENT_NODE};

/// The daemon of the server's node restarts, and the node loses power. The server then goes through
/// a move and a rollback, and exits.
pub(crate) fn run(cluster: &mut Cluster) -> Result<()> {
    let redis = Redis::start(cluster, "--tandem", "lasting fresh pages")?;
    let job = redis.server;
    redis.answers(cluster, 3)?;
    println!("{}", is_protected(cluster, CLIENT_NODE, job, |_| true)?["checkpoint"]);

    cluster.sh(1, "systemctl restart holond")?;
    redis.answers(cluster, 2).context("after a restart of the daemon")?;

    cluster.kill(1)?;
    let row = is_protected(cluster, CLIENT_NODE, job, |row| row["home"] != "node1")?;
    ensure!(row["restarts"] == 1, "it was not restored exactly once: {row}");
    redis.answers(cluster, 2).context("after the power cut")?;
    println!("the connections have survived the power cut");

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
