//! Which jobs end or are restarted after a node has failed with some of their pages.

use anyhow::{ensure, Context, Result};

use crate::support::cluster::{eventually, Cluster, SOON};
use crate::support::counting;
use crate::support::swap::{blast_names, lend_on, Swapped, DECLARED_DEAD, MIB, VERIFY};

/// The statuses of a job after `SIGABRT`, and after `SIGBUS` or `SIGSEGV`.
const ABORTED: i32 = 134;
const FAULTED: &[i32] = &[135, 139];
const BYSTANDER: &str = "/home/user/restart-bystander.out";

/// node2 fails with swapped pages of one restartable command and unfetched pages of three others.
/// Two are restarted, without the child that has survived one of them. The third is not, because it
/// is killed in between, and the fourth aborts without having accessed a lost page. Nor is a
/// command restarted that crashes without having lost anything.
///
/// An ordinary job with pages on node2 ends, and an event names it. One without any continues.
pub(crate) fn restart(cluster: &mut Cluster) -> Result<()> {
    let begin = |output| Swapped::begin_with(cluster, 1, output, MIB, "--restart exec");
    let moved = begin("/home/user/restart-moved.out")?;
    let killed = begin("/home/user/restart-killed.out")?;
    let aborted = begin("/home/user/restart-aborted.out")?;
    cluster.sh(3, "sysctl -qw holon.postcopy.stream=0")?;
    for id in [&moved.id, &killed.id, &aborted.id] {
        cluster.migrate(id, 2)?;
    }
    for id in [&moved.id, &killed.id, &aborted.id] {
        cluster.fetched(1, id)?;
        cluster.migrate(id, 3)?;
    }
    lend_on(cluster, &[2])?;
    let swapped = begin("/home/user/restart-swapped.out")?;
    let ordinary = Swapped::begin(cluster, "/home/user/restart-ordinary.out")?;
    evict_both(cluster, [&swapped, &ordinary])?;
    lend_on(cluster, &[2, 3])?;
    ensure!(blast_names(cluster, 3, 2, &ordinary.id)?, "blast node2 does not name {}", ordinary.id);
    let bystander =
        cluster.run(1, &format!("--no-balance -- {}", counting::idle_command(BYSTANDER)))?;
    // It starts after the eviction, so that it loses nothing itself.
    let child = format!(
        "cd / && clusterctl job exec {} -- setsid -f sh -c 'exec sleep 100000 >&- 2>&-'",
        swapped.job
    );
    cluster.sh(1, &child)?;
    cluster.find(1, swapped.job, "sleep")?;
    cluster.kill(2)?;
    cluster.sees_up(3, 2)?;
    cluster.sh(3, "pkill -ABRT --newest -x touch")?;
    ends_without_restart(cluster, aborted.job, &[ABORTED])?;
    for node in [1, 3] {
        // The processes may have crashed already.
        cluster.capture(node, VERIFY)?;
    }
    eventually("a restart to begin", SOON, || {
        Ok((cluster.json(1, &format!("job show {}", killed.job))?["state"] == "starting")
            .then_some(()))
    })?;
    cluster.sh(1, &format!("clusterctl job kill {}", killed.job))?;
    ends_without_restart(cluster, killed.job, FAULTED)?;
    cluster.event(3, "memory-lost", &moved.id)?.context("no event names the moved process")?;
    for victim in [&moved, &swapped] {
        eventually(&format!("the restart of job {}", victim.job), DECLARED_DEAD + SOON, || {
            let row = cluster.json(1, &format!("job show {}", victim.job))?;
            Ok((row["restarts"] == 1 && row["state"] == "running").then_some(()))
        })?;
        let id = cluster.find(1, victim.job, "touch")?;
        let mut all = cluster.processes(1)?;
        all.retain(|process| process.job == victim.job);
        ensure!(id != victim.id && all.len() == 1, "the old run has left processes: {all:?}");
        victim.end(cluster)?;
    }
    cluster.ended(1, ordinary.job, DECLARED_DEAD)?;
    cluster.event(1, "memory-lost", &ordinary.id)?.context("no event names the ordinary job")?;
    counting::finished(cluster, 1, bystander, BYSTANDER)?;
    let unharmed = cluster.run(1, "--restart exec -- sh -c 'kill -BUS $$'")?;
    ends_without_restart(cluster, unharmed, FAULTED)?;
    cluster.sh(3, "sysctl -qw holon.postcopy.stream=1")?;
    cluster.start(2)
}

/// Evicts half of each of two jobs of node1. `Swapped::evict` looks only at the node's total.
fn evict_both(cluster: &Cluster, jobs: [&Swapped; 2]) -> Result<()> {
    for job in jobs {
        eventually(&format!("the memory of {} to be swapped out", job.id), SOON, || {
            job.force(cluster)?;
            Ok((cluster.alive(1, &job.id)?.remote_bytes >= job.gone_min).then_some(()))
        })?;
    }
    jobs[0].rest(cluster)
}

/// Waits until a job of node1 has ended with a crash of its first run.
fn ends_without_restart(cluster: &Cluster, job: u32, statuses: &[i32]) -> Result<()> {
    let row = eventually(&format!("the end of job {job}"), SOON, || {
        let row = cluster.json(1, &format!("job show {job}"))?;
        ensure!(row["restarts"] == 0, "job {job} was restarted: {row}");
        Ok((row["state"] == "ended").then_some(row))
    })?;
    ensure!(statuses.iter().any(|it| row["status"] == *it), "job {job} did not crash: {row}");
    Ok(())
}
