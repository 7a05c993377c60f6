//! Two programs that each need 0.6 of the memory that node1 has for programs.
//!
//! node1 is made small, as in the paging benchmarks, because filling a whole guest would take too
//! long. node2 keeps its size.

use anyhow::Result;

use crate::bench::guests;
use crate::bench::paging::peers::{Scope, Side as Swap};
use crate::bench::paging::{self, shrink};
use crate::bench::report::{Bar, Report};
use crate::bench::turns::{Measured, Side, Turns};
use crate::support::cluster::{Cluster, PROGRAMS};

/// What node1 keeps for programs, by the kernel's estimate.
const RAM_MB: i64 = 200;
const SHARE: f64 = 0.6;
/// How often a program accesses each of its pages on average, in random order. A move costs a fixed
/// time and paging does not, so the ratios fall as this grows.
const ACCESSES_PER_PAGE: f64 = 4.0;
/// The computation between two accesses. Without it, the first program would finish before the
/// second one had filled its memory.
const STEPS_PER_ACCESS: u32 = 10_000;
const PAGES_PER_MB: f64 = 256.0;
const OUTPUT: &str = "/home/user/workset.out";
/// The counters that show how the pages have travelled, and their nodes.
const COUNTERS: [(usize, &str); 2] = [
    (1, "swap/pages_evicted swap/fetched_fault swap/fetched_ahead postcopy/served_held"),
    (2, "postcopy/pages_fetched_fault postcopy/pages_fetched_stream postcopy/requests_again"),
];

/// Compares balancing with swap over NBD.
pub(in crate::bench) fn run(cluster: &mut Cluster, report: &mut Report) -> Result<()> {
    let settings = cluster.sh(1, "sysctl holon.swap.scope holon.swap.lend_max_mb")?;
    let settings = settings.replace(" = ", "=").replace('\n', " ");
    // What node1 sets aside for lending is sized for its full memory.
    cluster.sh(1, "sysctl -qw holon.swap.lend_max_mb=0")?;
    let result = paging::beside_peers(cluster, report, compare);
    cluster.sh(1, &format!("sysctl -qw {settings}"))?;
    result
}

fn compare(cluster: &mut Cluster, report: &mut Report) -> Result<()> {
    shrink::tables(cluster)?;
    let room = shrink::to(cluster, RAM_MB)? as f64;
    let size = (room * SHARE).round();
    println!("node1 has {room:.0} MB for programs, and each of the two uses {size} MB.");
    // The program checks its data itself, and prints only figures that differ from run to run.
    let accesses = (size * PAGES_PER_MB * ACCESSES_PER_PAGE).round();
    let program = format!("{PROGRAMS}/workset random {size} {accesses} {STEPS_PER_ACCESS}");
    let sides = [Side::Balanced, Side::Nbd];
    let turns = Turns::take(cluster, "2 programs of 0.6 of the memory", &sides, |side, _| {
        let line = format!("seq 2 | {} xargs -P 2 -I @ {program} >{OUTPUT}", side.job());
        let swap = if side == Side::Nbd { Swap::Nbd } else { Swap::Holon };
        with_swap(cluster, swap, || match swap {
            Swap::Nbd => with_swap_ins(cluster, &line),
            _ => explained(cluster, &line),
        })
    });
    turns.compare(report, Side::Nbd, Bar::AtMost(0.7));
    Ok(())
}

/// Times a job, and describes its events and its paging.
fn explained(cluster: &Cluster, line: &str) -> Result<Measured> {
    let before = counters(cluster)?;
    let mut measured = guests::timed(cluster, line)?;
    let mut events = cluster.events(1)?;
    let start = events.iter().filter(|it| it.kind == "job-started").map(|it| it.time.clone()).max();
    events.retain(|it| Some(&it.time) >= start.as_ref());
    let mut lines: Vec<_> =
        cluster.sh(1, &format!("cat {OUTPUT}"))?.lines().map(String::from).collect();
    for event in events {
        let took = event.total_us.map(|us| format!("{} ms", us / 1000));
        let parts = [Some(event.time), Some(event.kind), event.to, took, event.reason];
        lines.push(parts.into_iter().flatten().collect::<Vec<_>>().join(" "));
    }
    let changes = before.into_iter().zip(counters(cluster)?);
    lines.extend(changes.map(|((name, old), (_, new))| format!("{name} {}", new - old)));
    measured.detail = format!("\n    {}", lines.join("\n    "));
    Ok(measured)
}

fn counters(cluster: &Cluster) -> Result<Vec<(&'static str, u64)>> {
    let mut all = Vec::new();
    for (node, names) in COUNTERS {
        let values = cluster.sh(node, &format!("cd /proc/sys/holon && cat {names}"))?;
        for (name, value) in names.split(' ').zip(values.lines()) {
            all.push((name, value.parse()?));
        }
    }
    Ok(all)
}

/// Times programs outside a job. Their swap-ins show whether they really did not fit.
fn with_swap_ins(cluster: &Cluster, line: &str) -> Result<Measured> {
    let count =
        || anyhow::Ok(cluster.sh(1, "sed -n 's/^pswpin //p' /proc/vmstat")?.parse::<u64>()?);
    let before = count()?;
    let mut measured = guests::timed(cluster, line)?;
    measured.detail = format!("  ({} pages swapped in)", count()? - before);
    Ok(measured)
}

/// Both kinds of swap may take the pages of all processes.
fn with_swap<T>(cluster: &Cluster, swap: Swap, work: impl FnOnce() -> Result<T>) -> Result<T> {
    swap.on(cluster, Scope::All)?;
    let result = work();
    let off = swap.off(cluster);
    result.and_then(|value| off.map(|()| value))
}
