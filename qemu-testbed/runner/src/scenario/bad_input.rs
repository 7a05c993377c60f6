//! Invalid datagrams and ioctls are rejected without harm to the node.

use anyhow::{ensure, Result};

use crate::support::cluster::{Cluster, PROGRAMS};
use crate::support::network::{await_count, bad_datagrams, PORT};
use crate::support::{counters, counting};

/// The number of datagrams that each sender of a flood sends.
const FLOOD: u64 = 100_000;

/// Sends invalid datagrams, slowly and as a flood, and makes invalid ioctls.
pub(crate) fn run(cluster: &mut Cluster) -> Result<()> {
    let deeper = || -> Result<u64> {
        let read = |name: &str| counters::read(cluster, 1, &format!("stats/rx_bad_{name}"));
        Ok(read("length")? + read("checksum")?)
    };
    let looked_right = deeper()?;
    for port in [PORT, PORT + 1] {
        let before = bad_datagrams(cluster)?;
        cluster.sh(2, &format!("{PROGRAMS}/garbage udp 10.77.0.1 {port} 3000"))?;
        await_count("new bad datagrams", 1000, || Ok(bad_datagrams(cluster)? - before))?;
    }
    let looked_right = deeper()? - looked_right;
    ensure!(looked_right >= 100, "only {looked_right} datagrams had a version that is spoken");
    cluster.sh(1, &format!("{PROGRAMS}/garbage ioctl /dev/holon 20000"))?;
    flood(cluster)?;
    for node in 1..=cluster.len() {
        cluster.sees_up(node, cluster.len())?;
    }
    let job = cluster.run(1, &format!("-- {}", counting::idle_command("/home/user/after.out")))?;
    counting::finished(cluster, 1, job, "/home/user/after.out")
}

/// A flood from two nodes must not end any session of node1.
fn flood(cluster: &Cluster) -> Result<()> {
    let down = || counters::read(cluster, 1, "stats/peer_down");
    let (before, refused) = (down()?, bad_datagrams(cluster)?);
    let line = |port| format!("{PROGRAMS}/garbage flood 10.77.0.1 {port} {FLOOD}");
    let floods = [cluster.begin(2, &line(PORT))?, cluster.begin(3, &line(PORT + 1))?];
    for flood in floods {
        let ended = flood.finish()?;
        ensure!(ended.status.success(), "the flood ended with {}", ended.status);
    }
    await_count("refused datagrams of the flood", FLOOD / 20 + 1, || {
        Ok(bad_datagrams(cluster)? - refused)
    })?;
    let after = down()?;
    ensure!(after == before, "sessions ended: {before} before the flood, {after} after");
    Ok(())
}
