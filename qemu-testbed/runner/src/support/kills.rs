//! Kills a job, or a process at different moments of a move.

use anyhow::{Context, Result};

use super::cluster::{eventually, Cluster, PROGRAMS, SOON};
use super::counters::{self, in_time, until_changed, OFFERED, STARTED};
use super::sample::THIRD;

/// Seconds between the start of a move on a node and the kill. The victims alternate between the
/// two sets.
const DELAYS: [[&str; 3]; 2] = [["0", "0.05", "0.2"], ["0.02", "0.1", "0.4"]];

/// Kills a job through node2, and waits until that node has seen it end.
pub(crate) fn kill_job(cluster: &Cluster, job: u32) -> Result<()> {
    cluster.sh(2, &format!("clusterctl job kill {job}"))?;
    eventually(&format!("the end of job {job}"), SOON, || {
        Ok((cluster.json(2, &format!("job show {job}"))?["state"] == "ended").then_some(()))
    })
}

/// Kills each task that takes part in a move, after a delay that the seed chooses. The job must be
/// able to end, and all nodes must stay up.
pub(crate) fn kill_mid_move(cluster: &mut Cluster) -> Result<()> {
    // The victims are the restore helper away from home, the one at home, the body that is leaving,
    // and the task that is becoming the surrogate.
    let parts = [(1, 2, 2), (2, 1, 1), (2, 1, 2), (1, 2, 1)];
    for ((from, to, at), delays) in parts.into_iter().zip(DELAYS.into_iter().cycle()) {
        for delay in THIRD.of(cluster.seed(), delays) {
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
    // The waits below load the node, and would mistake a move by the balancer for this one.
    let counter = format!("{PROGRAMS}/counter /home/user/kill.out 9000000 30000");
    let job = cluster.run(1, &format!("--no-balance -- {counter}"))?;
    let id = cluster.find(1, job, "counter")?;
    if from != 1 {
        cluster.migrate(&id, from)?;
    }
    // On a target other than the home, a new task shows that the move has started. The other nodes
    // have a task already, so a counter has to show it.
    let all = "-x 'counter|holon-restore'";
    let counted = if at == from { STARTED } else { OFFERED };
    let wait = if at == to && to != 1 {
        // A task of the previous round must not be mistaken for the new one.
        cluster.sh(at, &in_time(&format!("while pgrep {all}; do :; done")))?;
        in_time(&format!("until pgrep {all}; do :; done"))
    } else {
        until_changed(counted, counters::read(cluster, at, counted)?)
    };
    let moving = cluster.begin(3, &format!("clusterctl migrate {id} --to node{to}"))?;
    cluster.sh(at, &format!("{wait} && sleep {delay} && {{ pkill -9 {all}; true; }}"))?;
    let _either_way = moving.finish()?;
    // The surrogate and the body die together, but the process survives a kill that has hit
    // neither.
    cluster.sh(1, &format!("clusterctl job kill {job}; true"))?;
    cluster.ended(1, job, SOON)
}
