//! The futex waits that a home performs for other nodes are limited for each user.

use anyhow::{ensure, Result};

use crate::support::cluster::{eventually, Cluster, PROGRAMS, SOON};
use crate::support::resting::Resting;
use crate::support::restored::child_of;

/// The threads of `waiters.c`.
const THREADS: u32 = 80;
/// The limit on a home with up to 1 GiB of memory.
const WAITS_MAX: u32 = 128;

fn agents(cluster: &Cluster) -> Result<u32> {
    Ok(cluster.sh(1, "grep -slx holon-futex /proc/[0-9]*/comm | wc -l")?.parse()?)
}

/// Starts a job whose child waits on the node `to`, and returns it with the child's ID.
fn start(cluster: &Cluster, to: usize) -> Result<(Resting<'_>, String)> {
    // A balanced job would send the pinned child away again after its return.
    let job = Resting::start_with(cluster, "--no-balance", &format!("exec {PROGRAMS}/waiters"))?;
    let child = child_of(cluster, &job)?;
    cluster.migrate(&child, to)?;
    job.says(":>wait", "ready")?;
    Ok((job, child))
}

/// Two jobs on two nodes share the limit. The one that exceeds it continues at home.
pub(super) fn run(cluster: &mut Cluster) -> Result<()> {
    let (first, first_child) = start(cluster, 2)?;
    eventually("an agent for each thread", SOON * 3, || {
        Ok((agents(cluster)? >= THREADS).then_some(()))
    })?;
    let (second, second_child) = start(cluster, 3)?;
    eventually("the second job to return home", SOON * 3, || {
        let agents = agents(cluster)?;
        ensure!(agents <= WAITS_MAX, "the home runs {agents} agents");
        Ok((cluster.alive(1, &second_child)?.node == "node1").then_some(()))
    })?;
    cluster.sees_on(1, &first_child, 2)?;
    first.finish()?;
    second.finish()?;
    // The waits that have ended no longer count.
    eventually("the agents to exit", SOON * 3, || Ok((agents(cluster)? == 0).then_some(())))?;
    let (third, third_child) = start(cluster, 3)?;
    eventually("an agent for each thread", SOON * 3, || {
        Ok((agents(cluster)? >= THREADS).then_some(()))
    })?;
    cluster.sees_on(1, &third_child, 3)?;
    third.finish().map(drop)
}
