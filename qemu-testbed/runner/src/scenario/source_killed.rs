//! The source of a move fails before the target has fetched all pages.

use anyhow::{ensure, Context, Result};

use crate::support::cluster::{eventually, Cluster, PROGRAMS, SOON};
use crate::support::counting::{self, finished};
use crate::support::swap::{blast_names, holds_nothing, lend_on, Swapped, MIB};

/// The process ends with an event that names it, as `blast` has predicted. The pages that the
/// source had evicted are freed on their holder.
pub(crate) fn run(cluster: &mut Cluster) -> Result<()> {
    lend_on(cluster, &[])?;
    let swapped = Swapped::begin_on(cluster, 2, "/home/user/source-swapped.out", MIB)?;
    swapped.evict(cluster)?;
    ensure!(cluster.memory(3, 1)?.held_bytes > 0, "node1 holds nothing");
    let job =
        cluster.run(2, &format!("-- sh -c 'exec {PROGRAMS}/touch 128 >/home/user/touch.out'"))?;
    let id = cluster.find(1, job, "touch")?;
    eventually("the memory to be touched", SOON, || {
        Ok(cluster.sh(2, "cat /home/user/touch.out")?.contains("ready").then_some(()))
    })?;
    let bystander = cluster
        .run(1, &format!("--no-balance -- {}", counting::idle_command("/home/user/source.out")))?;
    cluster.sh(3, "sysctl -qw holon.postcopy.stream=0")?;
    cluster.migrate(&id, 3)?;
    ensure!(blast_names(cluster, 1, 2, &id)?, "blast node2 does not name memory of {id}");
    ensure!(!blast_names(cluster, 2, 1, &id)?, "blast node1 names memory of {id}");
    cluster.kill(2)?;
    cluster.sees_up(1, 2)?;
    cluster.ended(1, job, SOON)?;
    let lost = cluster.event(3, "origin-lost", &id)?.or(cluster.event(3, "memory-lost", &id)?);
    lost.context("no event names the process that was lost")?;
    finished(cluster, 1, bystander, "/home/user/source.out")?;
    cluster.sh(3, "sysctl -qw holon.postcopy.stream=1")?;
    cluster.start(2)?;
    holds_nothing(cluster, 1)
}
