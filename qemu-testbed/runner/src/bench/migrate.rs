//! How long a process stands still when it moves, by shape, beside CRIU with lazy pages.

use anyhow::{ensure, Context, Result};

use super::criu::{self, Mode, SPAWN};
use super::report::{median, Bar, Report};
use super::{guests, options};
use crate::support::cluster::{eventually, Cluster, PROGRAMS, SOON};

/// MB, threads, processes, open files.
const SHAPES: [[u32; 4]; 7] = [
    [16, 1, 1, 1],
    [16, 8, 1, 1],
    [16, 64, 1, 1],
    [16, 1, 8, 1],
    [16, 1, 32, 1],
    [16, 1, 1, 512],
    [256, 1, 1, 1],
];
/// This size is compared only with Holon's own smaller ones.
const LARGEST: &str = "1024";

/// Milliseconds of each round's move.
struct Moves {
    stopped: Vec<f64>,
    total: Vec<f64>,
}

/// Measures and prints the table.
pub(super) fn run(cluster: &mut Cluster, report: &mut Report) -> Result<()> {
    let mut smallest = None;
    println!(
        "{:>28} {:>14} {:>14} {:>14}",
        "MB threads processes files", "Holon stop ms", "in all", "CRIU stop ms"
    );
    for shape in SHAPES.map(|shape| shape.map(|count| count.to_string()).join(" ")) {
        let (Moves { stopped, total }, criu) = (holon(cluster, &shape)?, criu(cluster, &shape)?);
        println!(
            "{shape:>28} {:14.1} {:14.1} {:14.1}",
            median(&stopped),
            median(&total),
            median(&criu)
        );
        report.ratio(
            &format!("stop time of {shape}: Holon to CRIU"),
            &stopped,
            &criu,
            Bar::AtMost(0.1),
        )?;
        smallest.get_or_insert(stopped);
    }
    let Moves { stopped, total } = holon(cluster, LARGEST)?;
    println!("{LARGEST:>28} {:14.1} {:14.1}", median(&stopped), median(&total));
    report.ratio(
        "stop time: 1 GB to 16 MB",
        &stopped,
        &smallest.unwrap_or_default(),
        Bar::AtMost(2.0),
    )
}

/// The downtime with shared memory. Up to 16 MB are copied, and more is fetched after the move.
pub(super) fn shared(cluster: &mut Cluster, report: &mut Report) -> Result<()> {
    let mut all = Vec::new();
    for mb in ["16", "32", LARGEST] {
        let stopped = holon(cluster, &format!("--shared {mb}"))?.stopped;
        println!("{mb:>4} MB of shared memory: downtime {:.1} ms", median(&stopped));
        all.push(stopped);
    }
    report.ratio("downtime, shared: 1 GB to 16 MB", &all[2], &all[0], Bar::AtMost(1.2))?;
    report.ratio("downtime, shared: 1 GB to 32 MB", &all[2], &all[1], Bar::Shown)
}

fn holon(cluster: &mut Cluster, shape: &str) -> Result<Moves> {
    let (mut stopped, mut total) = (Vec::new(), Vec::new());
    for _ in 0..options::rounds() {
        let out = "/root/bench.out";
        let command = format!("-- sh -c 'exec {PROGRAMS}/touch --spin {shape} >{out}'");
        let job = cluster.run_as_root(1, &command)?;
        let id = cluster.find(1, job, "touch")?;
        ready(cluster, out)?;
        cluster.migrate(&id, 2)?;
        cluster.fetched(1, &id)?;
        let event = cluster.event(1, "migrate-done", &id)?.context("no event tells of the move")?;
        stopped.push(event.freeze_us.context("no stop time")? as f64 / 1e3);
        total.push(event.total_us.context("no total time")? as f64 / 1e3);
        intact(cluster, out)?;
        cluster.sh(1, &format!("clusterctl job kill {job}"))?;
        cluster.ended(1, job, SOON)?;
    }
    Ok(Moves { stopped, total })
}

fn criu(cluster: &Cluster, shape: &str) -> Result<Vec<f64>> {
    (0..options::rounds()).map(|_| criu_once(cluster, &format!("--spin {shape}"))).collect()
}

/// Moves `touch` with CRIU, and returns the downtime in milliseconds. Like Holon's, it does not
/// include the transfer of the memory.
fn criu_once(cluster: &Cluster, arguments: &str) -> Result<f64> {
    let out = "/root/criu.out";
    let start = format!(": >{out}; {SPAWN} sh -c 'exec {PROGRAMS}/touch {arguments} >{out}'");
    let pid = cluster.sh(1, &start)?.parse()?;
    ready(cluster, out)?;
    cluster.sh(2, &format!("echo ready {pid} >{out}"))?;
    let moved = criu::migrate(cluster, 1, 2, Mode::Lazy, &[pid], 1);
    guests::on_all(cluster, |_| format!("kill -KILL -- -{pid}; true"))?;
    Ok(moved?.downtimes_ms[0])
}

fn ready(cluster: &Cluster, out: &str) -> Result<()> {
    eventually("the memory to be touched", SOON, || {
        Ok(cluster.sh(1, &format!("cat {out}"))?.contains("ready").then_some(()))
    })
}

/// The moved program itself says that its memory is right.
fn intact(cluster: &Cluster, out: &str) -> Result<()> {
    cluster.sh(1, "pkill -USR1 -x touch")?;
    // Shared memory is fetched only when it is used, so the check may have to transfer 1 GB.
    let said = eventually("the program's own check", 5 * SOON, || {
        let said = cluster.sh(1, &format!("cat {out}"))?;
        Ok((said.contains("intact") || said.contains("bad")).then_some(said))
    })?;
    ensure!(said.contains("intact"), "after the move the program found: {said}");
    Ok(())
}
