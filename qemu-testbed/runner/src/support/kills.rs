//! Kills a process at different moments of a move.

use anyhow::{Context, Result};

use super::cluster::{Cluster, PROGRAMS, SOON};
use super::counters::{self, in_time, until_changed, OFFERED, STARTED};

/// Seconds from the moment that the process is seen on its way at a node to its death there; each
/// part dies at every other one.
const DELAYS: [[&str; 3]; 2] = [["0", "0.05", "0.2"], ["0.02", "0.1", "0.4"]];

/// Every part of a process that is on its way is killed, at moments all over the way: what takes
/// part ends, and the nodes have nothing left of it.
pub(crate) fn kill_mid_move(cluster: &mut Cluster) -> Result<()> {
    // Its body's helper, its surrogate's helper, the body that leaves, the surrogate to be.
    let parts = [(1, 2, 2), (2, 1, 1), (2, 1, 2), (1, 2, 1)];
    for ((from, to, at), delays) in parts.into_iter().zip(DELAYS.into_iter().cycle()) {
        for delay in delays {
            killed(cluster, (from, to), at, delay)
                .with_context(|| format!("node{from} to node{to}, killed at node{at} + {delay}"))?;
        }
    }
    for node in 1..=cluster.len() {
        cluster.sees_up(node, cluster.len())?;
    }
    Ok(())
}

fn killed(cluster: &Cluster, (from, to): (usize, usize), at: usize, delay: &str) -> Result<()> {
    let job =
        cluster.run(1, &format!("-- {PROGRAMS}/counter /home/user/kill.out 9000000 30000"))?;
    let id = cluster.find(1, job, "counter")?;
    if from != 1 {
        cluster.migrate(&id, from)?;
    }
    // Away from home it appears with the move; elsewhere something of it is there before, and the
    // module tells when the move begins.
    let all = "-x 'counter|holon-restore'";
    let counted = if at == from { STARTED } else { OFFERED };
    let wait = if at == to && to != 1 {
        // Of the last one's nothing may be left to be taken for it.
        cluster.sh(at, &in_time(&format!("while pgrep {all}; do :; done")))?;
        in_time(&format!("until pgrep {all}; do :; done"))
    } else {
        until_changed(counted, counters::read(cluster, at, counted)?)
    };
    let moving = cluster.begin(3, &format!("clusterctl migrate {id} --to node{to}"))?;
    cluster.sh(at, &format!("{wait} && sleep {delay} && {{ pkill -9 {all}; true; }}"))?;
    let _either_way = moving.finish()?;
    // The surrogate's death is the body's, and the other way round; one that was not there yet
    // leaves a process that runs.
    cluster.sh(1, &format!("clusterctl job kill {job}; true"))?;
    cluster.ended(1, job, SOON)
}
