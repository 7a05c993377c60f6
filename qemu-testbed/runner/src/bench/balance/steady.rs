//! Counts the moves under a steady load, once it has settled. The tasks cannot be spread evenly, so
//! one node always has more of them than the other.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{ensure, Result};

use crate::bench::guests::SUM;
use crate::bench::report::{Bar, Report};
use crate::support::cluster::Cluster;

const TASKS: usize = 5;
/// More iterations than a task can finish.
const ENDLESS: u64 = 1_000_000_000_000_000;
/// The load has settled once it has spread, and nothing has moved for this long.
const QUIET: Duration = Duration::from_secs(30);
/// If it has not settled after this many such periods, the count starts anyway.
const PERIODS_MAX: usize = 6;
const MINUTES: usize = 10;
const MINUTE: Duration = Duration::from_secs(60);

/// Starts the load, counts, and ends it.
pub(in crate::bench) fn run(cluster: &mut Cluster, report: &mut Report) -> Result<()> {
    let batch = format!("seq {TASKS} | xargs -P {TASKS} -n 1 {SUM} {ENDLESS}");
    let job = cluster.run(1, &format!("--balance -- sh -c '{batch}'"))?;
    let counted = count(cluster, job);
    let killed = cluster.sh(1, &format!("clusterctl job kill {job}"));
    report.count("moves in ten minutes of steady load", counted?, Bar::AtMost(0.0));
    killed.map(drop)
}

fn count(cluster: &Cluster, job: u32) -> Result<usize> {
    let (began, mut settled) = (Instant::now(), 0);
    for _ in 0..PERIODS_MAX {
        thread::sleep(QUIET);
        let before = std::mem::replace(&mut settled, moves(cluster, job)?);
        println!("  settling for {:3.0} s: {settled} moves", began.elapsed().as_secs_f64());
        if settled > 0 && settled == before {
            break;
        }
    }
    ensure_spread(cluster, job)?;
    let mut since = 0;
    for minute in 1..=MINUTES {
        // Asking is load too, so it is done rarely.
        thread::sleep(MINUTE);
        since = moves(cluster, job)?.saturating_sub(settled);
        println!("  minute {minute:2}: {since} further moves");
    }
    ensure_spread(cluster, job)?;
    Ok(since)
}

fn moves(cluster: &Cluster, job: u32) -> Result<usize> {
    let (prefix, mut events) = (format!("{job}."), cluster.events(1)?);
    events.retain(|it| it.process.as_ref().is_some_and(|id| id.starts_with(&prefix)));
    Ok(events.iter().filter(|it| matches!(it.kind.as_str(), "balanced" | "needs-home")).count())
}

/// A load that has died, or has never spread, would not move either.
fn ensure_spread(cluster: &Cluster, job: u32) -> Result<()> {
    let mut tasks = cluster.processes(1)?;
    // A command is in brackets while its memory is on another node.
    tasks.retain(|it| it.job == job && it.command.trim_start_matches('[').starts_with("awk"));
    let (all, away) = (tasks.len(), tasks.iter().filter(|it| it.node != "node1").count());
    println!("  {} tasks run on node1, and {away} on node2", all - away);
    ensure!(all == TASKS, "{all} of {TASKS} tasks run: {}", cluster.sh(1, "clusterctl ps")?);
    ensure!(away > 0, "no task has left node1");
    Ok(())
}
