//! redis-server with its own address, and the clients of `counters.py`.

use anyhow::{ensure, Context, Result};

use super::cluster::{as_user, eventually, Cluster, SOON};
use crate::place;

/// The node of the clients. The server starts on node1.
pub(crate) const CLIENT_NODE: usize = 3;
pub(crate) const FOUR: &str = "10.77.0.125";
const SIX: &str = "fd77::125";
/// A node cannot reach the addresses of its own jobs, so the clients are a job with addresses too.
const CLIENT: &str = "--addr 10.77.0.126/24 --addr fd77::126/64 -- python3 -S /var/tmp/counters.py";

pub(crate) struct Redis {
    pub(crate) server: u32,
    client: u32,
    names: &'static str,
}

impl Redis {
    /// Starts the server with these options of `run`, and then the named clients.
    pub(crate) fn start(cluster: &Cluster, options: &str, names: &'static str) -> Result<Self> {
        let script = place::repo().join("qemu-testbed/scenario/checkpoint/counters.py");
        cluster.push(CLIENT_NODE, &script, "/var/tmp")?;
        cluster.sh(CLIENT_NODE, "chmod a+r /var/tmp/counters.py")?;
        // It carries no directory, so node1 can come back with a fresh disk.
        let place = format!("--addr {FOUR}/24 --addr {SIX}/64 --cwd /tmp");
        let server =
            cluster.run(1, &format!("{options} {place} -- redis-server --protected-mode no"))?;
        eventually("redis-server to listen", SOON, || {
            Ok(log(cluster, server)?.contains("Ready to accept").then_some(()))
        })
        .with_context(|| describe(cluster, server))?;
        let client = cluster.run(CLIENT_NODE, &format!("{CLIENT} {FOUR} {SIX} {names}"))?;
        Ok(Self { server, client, names })
    }

    /// For each client, how many milliseconds each of its replies has taken.
    pub(crate) fn replies(&self, cluster: &Cluster) -> Result<Vec<Vec<f64>>> {
        let text = log(cluster, self.client)?;
        let times = |name: &str| -> Vec<f64> {
            let lines = text.lines().filter(|line| line.starts_with(name));
            lines.filter_map(|line| line.split(' ').nth(2)?.parse().ok()).collect()
        };
        Ok(self.names.split(' ').map(times).collect())
    }

    /// Waits until each client has got `count` further replies.
    pub(crate) fn answers(&self, cluster: &Cluster, count: usize) -> Result<()> {
        let before = self.replies(cluster)?;
        let waited = eventually("replies from redis-server", 3 * SOON, || {
            let row = cluster.json(CLIENT_NODE, &format!("job show {}", self.client))?;
            ensure!(row["state"] == "running", "a client has failed");
            let mut all = self.replies(cluster)?.into_iter().zip(&before);
            Ok(all.all(|(now, before)| now.len() >= before.len() + count).then_some(()))
        });
        waited.with_context(|| self.describe(cluster))
    }

    /// Has the clients make their last checks and shut the server down.
    pub(crate) fn finish(self, cluster: &Cluster) -> Result<()> {
        let Self { server, client, .. } = self;
        let wait = "timeout 120 clusterctl job wait";
        let line =
            format!("clusterctl job kill {client} -s USR1 && {wait} {client} && {wait} {server}");
        cluster.sh(CLIENT_NODE, &line).map(drop).with_context(|| self.describe(cluster))
    }

    fn describe(&self, cluster: &Cluster) -> String {
        let line = format!("clusterctl job exec {} -- sh -c 'ss -tanio; ip neigh'", self.client);
        let sockets = cluster.sh(CLIENT_NODE, &as_user(&line)).unwrap_or_default();
        [describe(cluster, self.server), describe(cluster, self.client), sockets].join("\n")
    }
}

fn log(cluster: &Cluster, job: u32) -> Result<String> {
    cluster.sh(CLIENT_NODE, &format!("clusterctl job logs {job}"))
}

fn describe(cluster: &Cluster, job: u32) -> String {
    let line = format!(
        "clusterctl job show {job}; clusterctl job logs {job} | tail; clusterctl events | tail"
    );
    cluster.sh(CLIENT_NODE, &line).unwrap_or_else(|error| error.to_string())
}
