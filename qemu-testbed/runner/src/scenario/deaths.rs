//! Nodes lose power without a warning.

use anyhow::{ensure, Context, Result};

use super::cluster::{eventually, Cluster, PROGRAMS, SOON};
use super::counters::{self, until_changed, STARTED};
use super::counting::{self, finished};
use super::links::between;
use super::swaps::{blast_names, holds_nothing, lend_on, Swapped, GIVEN_UP, LOOK, MIB};
use crate::switch::Faults;

/// The statuses of a job after `SIGABRT`, and after `SIGBUS` or `SIGSEGV`.
const ABORTED: i32 = 134;
const FAULTED: &[i32] = &[135, 139];

/// The target dies while a process is handed to it: the process runs on where it was.
pub(crate) fn target_killed(cluster: &mut Cluster) -> Result<()> {
    let job = cluster.run(1, &format!("-- {}", counting::command("/home/user/target.out")))?;
    let id = cluster.find(1, job, "counter")?;
    // After this round trip node3 has the job's namespaces, so the next move starts at once.
    for node in [3, 1] {
        cluster.migrate(&id, node)?;
        cluster.fetched(1, &id)?;
    }
    // Over a slow link the hand-off is still under way when its start has been seen.
    between(cluster, 1, 3, Faults { delay_ms: 700, ..Faults::default() })?;
    let started = until_changed(STARTED, counters::read(cluster, 1, STARTED)?);
    let moving = cluster.begin(1, &format!("clusterctl migrate {id} --to node3"))?;
    cluster.sh(1, &started)?;
    cluster.kill(3)?;
    cluster.instance().link_clear()?;
    let output = moving.finish()?;
    ensure!(!output.status.success(), "a move to a dead node was reported as done");
    let process = cluster.alive(2, &id)?;
    ensure!(process.node == "node1", "{id} is on {}", process.node);
    finished(cluster, 1, job, "/home/user/target.out")?;
    cluster.start(3)
}

/// The source dies while it still has most of the memory: the process ends with that reason, which
/// `blast` has told before. What the source had on another node is let go there.
pub(crate) fn source_killed(cluster: &mut Cluster) -> Result<()> {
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
    let bystander =
        cluster.run(1, &format!("-- {}", counting::idle_command("/home/user/source.out")))?;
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

/// node2 fails with swapped pages of one restartable command and unfetched pages of three others.
/// Two are restarted, without the child that has survived one of them. The third is not, because it
/// is killed in between, and the fourth aborts without having accessed a lost page. Nor is a
/// command restarted that crashes without having lost anything.
pub(crate) fn memory_lost_restart(cluster: &mut Cluster) -> Result<()> {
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
    swapped.evict(cluster)?;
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
        cluster.capture(node, LOOK)?;
    }
    eventually("a restart to begin", SOON, || {
        Ok((cluster.json(1, &format!("job show {}", killed.job))?["state"] == "starting")
            .then_some(()))
    })?;
    cluster.sh(1, &format!("clusterctl job kill {}", killed.job))?;
    ends_without_restart(cluster, killed.job, FAULTED)?;
    cluster.event(3, "memory-lost", &moved.id)?.context("no event names the moved process")?;
    for victim in [&moved, &swapped] {
        eventually(&format!("the restart of job {}", victim.job), GIVEN_UP + SOON, || {
            let row = cluster.json(1, &format!("job show {}", victim.job))?;
            Ok((row["restarts"] == 1 && row["state"] == "running").then_some(()))
        })?;
        let id = cluster.find(1, victim.job, "touch")?;
        let mut all = cluster.processes(1)?;
        all.retain(|process| process.job == victim.job);
        ensure!(id != victim.id && all.len() == 1, "the old run has left processes: {all:?}");
        victim.end(cluster)?;
    }
    let unharmed = cluster.run(1, "--restart exec -- sh -c 'kill -BUS $$'")?;
    ends_without_restart(cluster, unharmed, FAULTED)?;
    cluster.sh(3, "sysctl -qw holon.postcopy.stream=1")?;
    cluster.start(2)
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

/// A node with a body dies: its surrogate says so; others go on; `--restart exec` runs again.
pub(crate) fn node_killed(cluster: &mut Cluster) -> Result<()> {
    let script = format!(
        "{PROGRAMS}/counter /home/user/body.out 100000 300000; echo $? >/home/user/body.status"
    );
    let job = cluster.run(1, &format!("-- sh -c '{script}'"))?;
    let id = cluster.find(1, job, "counter")?;
    cluster.migrate(&id, 3)?;
    let bystander =
        cluster.run(1, &format!("-- {}", counting::idle_command("/home/user/other.out")))?;
    let again = cluster.run(
        1,
        &format!("--on node3 --restart exec -- {}", counting::idle_command("/home/user/again.out")),
    )?;
    cluster.find(1, again, "counter")?;
    cluster.kill(3)?;
    cluster.sees_up(1, 2)?;
    cluster.sees_up(2, 2)?;
    cluster.ended(1, job, SOON)?;
    let status = cluster.sh(1, "cat /home/user/body.status")?;
    ensure!(status == "245", "the shell's wait saw status {status}, not 245");
    cluster.event(1, "node-lost", &id)?.context("no event says that the process was lost")?;
    let moved = eventually("the job to run again elsewhere", SOON, || {
        Ok(cluster.processes(1)?.into_iter().find(|p| p.job == again))
    })?;
    ensure!(moved.node != "node3", "the job is shown on the dead node");
    let node = if moved.node == "node1" { 1 } else { 2 };
    finished(cluster, 1, bystander, "/home/user/other.out")?;
    finished(cluster, node, again, "/home/user/again.out")?;
    cluster.start(3)
}
