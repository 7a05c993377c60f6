//! Moves of processes with very many mappings, using the cases of `restored.c`.

use anyhow::{ensure, Context, Result};

use crate::support::cluster::{eventually, Cluster, PROGRAMS, SOON};
use crate::support::counters::{self, until_changed, OFFERED};
use crate::support::resting::Resting;
use crate::support::restored::{child_of, play};
use crate::support::sample::HALF;

/// `SIGSTOP` to the surrogate stops the process at any moment of its return, and `SIGCONT`
/// continues it. The mappings make the restore last long enough to be hit.
pub(crate) fn stopped_on_return(cluster: &mut Cluster) -> Result<()> {
    const DELAYS: [&str; 4] = ["0", "0.05", "0.2", "0.6"];
    let job =
        Resting::start(cluster, &format!("MAPPINGS=16000 exec {PROGRAMS}/restored scattered"))?;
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
    // The time of the restore depends on the guests' speed. If all delays miss it, try others.
    for delay in DELAYS.into_iter().chain(["0.1", "0.4", "1", "0.02", "0.3", "1.5"]) {
        if interrupted > 0 && !DELAYS.contains(&delay) {
            break;
        }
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
pub(crate) fn many_mappings(cluster: &mut Cluster) -> Result<()> {
    let mut cases = HALF.of(cluster.seed(), ["scattered", "interleaved"]);
    cases.try_for_each(|case| play(cluster, case, "2 1"))
}

/// The requests to the home that a move causes do not grow with the number of a file's mappings.
pub(crate) fn mapping_requests(cluster: &mut Cluster) -> Result<()> {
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
