//! PostgreSQL on a mirror of node1 and node2, and its clients on node3.

mod clients;
pub(crate) mod database;

use std::thread;

use anyhow::{anyhow, ensure, Context, Result};
use serde::Deserialize;

use super::cluster::Cluster;
use super::packages::unpack_on;
use super::scripts::play_on;

/// The commands of `docs/guide/services.md`, without the address and the password.
const CREATE: &str = "clusterctl volume create postgresql --mirror node1,node2 --size";
const RUN: &str = "clusterctl service apply -f /usr/share/holon/services/postgresql.toml";

/// The modes of `client.py`.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Client {
    Patient,
    Reconnect,
    Watchful,
    FullLoad,
}

/// What the clients have seen.
#[derive(Debug, Deserialize)]
pub(crate) struct Seen {
    /// The longest time between two answers.
    pub gap_s: f64,
    /// Whether a connection has broken.
    pub is_broken: bool,
    pub transactions: u64,
}

/// Does what the installation of the packages would do.
pub(crate) fn install(cluster: &Cluster) -> Result<()> {
    let install = |node| {
        unpack_on(cluster, node, "postgresql-17")?;
        unpack_on(cluster, node, "drbd-utils")?;
        let add = "groupadd -g 543 postgres && useradd -r -u 543 -g 543 postgres && sync";
        cluster.sh(node, &format!("id postgres || {{ {add}; }}")).map(drop)
    };
    thread::scope(|scope| {
        let threads = [1, 2, 3].map(|node| scope.spawn(move || install(node)));
        threads.into_iter().try_for_each(|it| it.join().ok().context("a thread has panicked")?)
    })
}

/// Creates the volume and the service, and returns the node on which that runs.
pub(crate) fn start(cluster: &Cluster) -> Result<usize> {
    cluster.sh(1, &format!("{CREATE} 512M"))?;
    let options = "--addr 10.77.0.120/24 --env POSTGRES_PASSWORD";
    cluster.sh(1, &format!("POSTGRES_PASSWORD=testbed {RUN} {options}"))?;
    home(cluster)
}

pub(crate) fn home(cluster: &Cluster) -> Result<usize> {
    let job = cluster.json(3, "job show postgresql")?;
    (1..=2).find(|node| job["home"] == format!("node{node}")).with_context(|| job.to_string())
}

/// Drains the service's node, and opens it again.
pub(crate) fn drain(cluster: &mut Cluster, node: usize) -> Result<Seen> {
    let line = format!("clusterctl drain node{node} --timeout 6m");
    let seen = during(cluster, Client::Patient, |cluster| cluster.sh(3, &line).map(drop))?;
    ensure!(home(cluster)? != node, "the drain has left the service on node{node}");
    cluster.sh(3, &format!("clusterctl undrain node{node}")).map(|_| seen)
}

/// Runs the clients from before `act` until their first answer after it. Fails if a transaction
/// that was acknowledged is missing.
pub(crate) fn during(
    cluster: &mut Cluster,
    client: Client,
    mut act: impl FnMut(&mut Cluster) -> Result<()>,
) -> Result<Seen> {
    const FLAG: &str = "/var/tmp/client-ready";
    const RESULT: &str = "/var/tmp/client.json";
    play_on(cluster, 3, &format!("failover/client.py {client:?} {FLAG} >{RESULT}"), FLAG, |it| {
        let result = act(it);
        it.sh(3, &format!("rm {FLAG}")).and(result)
    })?;
    let text = cluster.sh(3, &format!("cat {RESULT}"))?;
    let seen: Seen = serde_json::from_str(&text).map_err(|error| anyhow!("{text}: {error}"))?;
    println!("  {} transactions, longest gap {:.1} s", seen.transactions, seen.gap_s);
    Ok(seen)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_guide_has_the_tested_commands() {
        let guide = include_str!("../../../../docs/guide/services.md");
        assert!(guide.contains(CREATE) && guide.contains(RUN));
    }
}
