//! The clients of a server that runs in tandem keep their connections, and lose no write.

use anyhow::{ensure, Context, Result};

use crate::support::cluster::{as_user, Cluster};
use crate::support::ledger::is_protected;
use crate::support::redis::{Redis, CLIENT_NODE};

/// The server's node loses power. The server then goes through a move, a restart of its daemon and
/// a rollback, and finally exits.
pub(crate) fn run(cluster: &mut Cluster) -> Result<()> {
    let redis = Redis::start(cluster, "--tandem", "lasting fresh pages")?;
    let job = redis.server;
    redis.answers(cluster, 3)?;
    println!("{}", is_protected(cluster, CLIENT_NODE, job, |_| true)?["checkpoint"]);

    cluster.kill(1)?;
    let row = is_protected(cluster, CLIENT_NODE, job, |row| row["home"] != "node1")?;
    ensure!(row["restarts"] == 1, "it was not restored exactly once: {row}");
    redis.answers(cluster, 2).context("after the power cut")?;
    println!("the connections have survived the power cut");
    cluster.boot(1)?;

    for line in [
        as_user(&format!("clusterctl job move {job} --to node1")),
        "systemctl restart holond".to_owned(),
        as_user(&format!("clusterctl restore {job}")),
    ] {
        cluster.sh(1, &line)?;
        redis.answers(cluster, 2).with_context(|| format!("after `{line}`"))?;
    }
    redis.finish(cluster)
}
