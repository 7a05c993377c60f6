//! Process state that is easy to lose in a move. The cases of `restored.c` check it from inside.

use anyhow::{ensure, Context, Result};

use crate::scenario::cluster::{eventually, Cluster, PROGRAMS, SOON};
use crate::scenario::counters::{self, until_changed, OFFERED};
use crate::scenario::suite::Resting;

fn start<'a>(cluster: &'a Cluster, case: &str) -> Result<Resting<'a>> {
    Resting::start(cluster, &format!("exec {PROGRAMS}/restored {case}"))
}

/// Moves a case to these nodes in turn, and then has it check itself.
fn play(cluster: &Cluster, case: &str, way: &str) -> Result<()> {
    let job = start(cluster, case)?;
    job.travel(way).and_then(|()| job.finish()).map(drop).with_context(|| format!("case {case}"))
}

/// The IDs of a job's processes, the youngest first.
fn youngest(cluster: &Cluster, job: &Resting<'_>) -> Result<impl Iterator<Item = String>> {
    let all = cluster.processes(1)?.into_iter().filter(|it| it.job == job.job);
    let mut ids: Vec<_> = all.map(|it| it.id).collect();
    ids.sort_by_key(|id| (id.len(), id.clone()));
    Ok(ids.into_iter().rev())
}

/// The ID of the youngest process of a job.
fn child_of(cluster: &Cluster, job: &Resting<'_>) -> Result<String> {
    youngest(cluster, job)?.next().context("the job has no process")
}

/// Threads that read the clock all the time never get a value that mixes the clocks of two nodes.
pub(super) fn clock(cluster: &mut Cluster) -> Result<()> {
    play(cluster, "vdso", "2 1 2 3 1 3 2 1")
}

/// Descriptors keep their flags, including `O_PATH` and what tells the ends of `pipe` apart.
pub(super) fn descriptors(cluster: &mut Cluster) -> Result<()> {
    play(cluster, "flags", "2 3 1")?;
    play(cluster, "nowait", "2 1")
}

/// Address spaces that cannot simply be mapped again as they are listed.
pub(super) fn mappings(cluster: &mut Cluster) -> Result<()> {
    play(cluster, "reserved", "2 1")?;
    play(cluster, "linker", "2 1 3 1 2 3 1 2")?;
    let job = start(cluster, "truncated")?;
    job.travel("2")?;
    cluster.fetched(1, &child_of(cluster, &job)?)?;
    job.says("truncate -s 4096 file", "ready")?;
    job.travel("3 1")?;
    job.finish().map(drop)
}

/// `wait4` reports the peak memory and the faults of a zombie, and of a child that ran elsewhere.
pub(super) fn usage(cluster: &mut Cluster) -> Result<()> {
    play(cluster, "zombie", "2 1 3")?;
    let job = start(cluster, "usage")?;
    cluster.migrate(&child_of(cluster, &job)?, 2)?;
    job.finish().map(drop)
}

/// A process can start a process group or a session away from home, and still leads it at home.
/// Signals to its former group reach only the descendants that have stayed in it, on every node.
pub(super) fn groups(cluster: &mut Cluster) -> Result<()> {
    for case in ["group", "session"] {
        let job = start(cluster, case)?;
        let child = child_of(cluster, &job)?;
        cluster.migrate(&child, 2)?;
        job.says(":>away", "left")?;
        cluster.migrate(&child, 1)?;
        job.finish().with_context(|| format!("case {case}"))?;
    }
    for case in ["split-group", "split-session"] {
        let job = start(cluster, case)?;
        let child = youngest(cluster, &job)?.nth(1).context("the job has only one process")?;
        cluster.migrate(&child, 2)?;
        job.says(":>away", "left")?;
        job.says(":>first", "first").with_context(|| format!("case {case}"))?;
        for (node, round) in [(3, "second"), (1, "third")] {
            cluster.migrate(&child, node)?;
            job.says(&format!(":>{round}"), round).with_context(|| format!("case {case}"))?;
        }
        job.finish().with_context(|| format!("case {case}"))?;
    }
    Ok(())
}

/// A process that has counted the CPUs of a small node stays on those numbers on a large one.
pub(in crate::scenario) fn more_cpus(cluster: &mut Cluster) -> Result<()> {
    let job = start(cluster, "cpus")?;
    job.travel("2")?;
    job.says(":>away", "counted")?;
    job.travel("1 2 1")?;
    job.finish().map(drop)
}

/// `SIGSTOP` to the surrogate stops the process at any moment of its return, and `SIGCONT`
/// continues it. The mappings make the restore last long enough to be hit.
pub(super) fn stopped_on_return(cluster: &mut Cluster) -> Result<()> {
    let job =
        Resting::start(cluster, &format!("MAPPINGS=4000 exec {PROGRAMS}/restored scattered"))?;
    let id = child_of(cluster, &job)?;
    let surrogate = cluster.sh(1, "pgrep -x restored")?;
    let is_stopped = |wanted: bool| {
        eventually(&format!("the process to be stopped: {wanted}"), SOON, || {
            let on = if cluster.alive(1, &id)?.node == "node1" { 1 } else { 2 };
            let state = cluster.sh(on, "ps -o state= -C restored")?;
            Ok((state.contains('T') == wanted).then_some(()))
        })
    };
    let mut interrupted = 0;
    for delay in ["0", "0.05", "0.2", "0.6"] {
        if cluster.alive(1, &id)?.node == "node1" {
            cluster.migrate(&id, 2)?;
        }
        cluster.fetched(1, &id)?;
        let offered = until_changed(OFFERED, counters::read(cluster, 1, OFFERED)?);
        let line = format!(
            "{{ {offered} && sleep {delay} && kill -STOP {surrogate}; }} & \
             clusterctl migrate {id} --to node1 >&2; wait"
        );
        let said = String::from_utf8_lossy(&cluster.capture(1, &line)?.stderr).into_owned();
        // The source may be the first to find the process stopped.
        ensure!(said.contains("(stopped)") || said.contains(" moved from "), "{delay} s: {said}");
        interrupted += u32::from(said.contains("SIGSTOP"));
        is_stopped(true)?;
        cluster.sh(1, &format!("kill -CONT {surrogate}"))?;
        is_stopped(false)?;
    }
    ensure!(interrupted > 0, "no SIGSTOP arrived during a return");
    job.travel("3 1")?;
    job.finish().map(drop)
}

/// Processes with nearly as many mappings as the kernel allows move away and straight home again.
pub(super) fn many_mappings(cluster: &mut Cluster) -> Result<()> {
    play(cluster, "scattered", "2 1")?;
    play(cluster, "interleaved", "2 1")
}

/// The requests to the home that a move causes do not grow with the number of a file's mappings.
pub(super) fn mapping_requests(cluster: &mut Cluster) -> Result<()> {
    const MAPPINGS: u64 = 2000;
    let mut counts = Vec::new();
    for case in ["private-windows", "shared-windows"] {
        let script = format!("MAPPINGS={MAPPINGS} exec {PROGRAMS}/restored {case}");
        let job = Resting::start(cluster, &script)?;
        let before = counters::read(cluster, 2, "tree/calls")?;
        job.travel("2 1 2")?;
        counts.push((case, counters::read(cluster, 2, "tree/calls")? - before));
        job.finish().with_context(|| format!("case {case}"))?;
    }
    let are_few = counts.iter().all(|(_, requests)| *requests < MAPPINGS / 2);
    ensure!(are_few, "too many requests for {MAPPINGS} mappings: {counts:?}");
    Ok(())
}
