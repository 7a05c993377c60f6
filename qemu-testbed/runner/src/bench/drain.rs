//! What it costs to move the home of a job, and to drain a node on which jobs were started.

use std::time::Instant;

use anyhow::{ensure, Context, Result};
use serde_json::Value;

use super::migrate::criu_once;
use super::report::{median, Bar, Report};
use crate::support::cluster::{eventually, Cluster, PROGRAMS, SOON};

const ROUNDS: usize = 3;
/// The drained node has this many jobs, of this size each.
const JOBS: usize = 20;
const JOB_MB: u32 = 25;

/// Starts a portable job on node1, and waits until it has touched its memory.
fn start(cluster: &Cluster, mb: u32) -> Result<u32> {
    let job = cluster.run(1, &format!("--portable --cwd /tmp -- {PROGRAMS}/touch {mb}"))?;
    eventually("the memory to be touched", SOON, || {
        Ok(cluster.sh(1, &format!("clusterctl job logs {job}"))?.contains("ready").then_some(job))
    })
}

/// Has the program check its memory, and ends it.
fn finish(cluster: &Cluster, job: u32) -> Result<()> {
    cluster.sh(2, &format!("clusterctl job kill {job} -s USR1"))?;
    let log = eventually("the program's own check", SOON, || {
        let log = cluster.sh(2, &format!("clusterctl job logs {job}"))?;
        Ok((log.contains("intact") || log.contains("bad")).then_some(log))
    })?;
    ensure!(log.contains("intact"), "after the move the program found: {log}");
    cluster.sh(2, &format!("clusterctl job kill {job}; clusterctl job wait {job}; true")).map(drop)
}

fn downtime_ms(result: &Value) -> Result<f64> {
    Ok(result["freeze_us"].as_f64().with_context(|| format!("no downtime in {result}"))? / 1e3)
}

/// The downtime of a job whose home moves, beside that of an ordinary move.
pub(super) fn downtime(cluster: &mut Cluster, report: &mut Report) -> Result<()> {
    let mut by_size = Vec::new();
    for mb in [16, 256] {
        let (mut ordinary, mut with_home) = (Vec::new(), Vec::new());
        for _ in 0..ROUNDS {
            let job = start(cluster, mb)?;
            let id = cluster.find(1, job, "touch")?;
            ordinary.push(downtime_ms(&cluster.json(1, &format!("migrate {id} --to node2"))?)?);
            finish(cluster, job)?;
            let job = start(cluster, mb)?;
            with_home.push(downtime_ms(&cluster.json(1, &format!("job move {job} --to node2"))?)?);
            finish(cluster, job)?;
        }
        println!(
            "{mb:4} MB: downtime {:.0} ms with the home, {:.0} ms without",
            median(&with_home),
            median(&ordinary)
        );
        let what = format!("downtime at {mb} MB: home to ordinary move");
        report.ratio(&what, &with_home, &ordinary, Bar::AtMost(2.0))?;
        by_size.push(with_home);
    }
    report.ratio("downtime of a home: 256 MB to 16 MB", &by_size[1], &by_size[0], Bar::AtMost(1.2))
}

/// A drain of node1, beside CRIU's dump, copy and restore of one such job after another.
pub(super) fn node(cluster: &mut Cluster, report: &mut Report) -> Result<()> {
    let jobs = (0..JOBS).map(|_| start(cluster, JOB_MB)).collect::<Result<Vec<_>>>()?;
    let began = Instant::now();
    let result = cluster.json(2, "drain node1")?;
    let total_ms = began.elapsed().as_secs_f64() * 1e3;
    let downtimes = result["jobs"].as_array().into_iter().flatten().map(downtime_ms);
    let downtimes = downtimes.collect::<Result<Vec<_>>>()?;
    ensure!(downtimes.len() == JOBS, "the drain has moved other jobs: {result}");
    cluster.sh(2, "clusterctl uncordon node1")?;
    jobs.iter().try_for_each(|job| finish(cluster, *job))?;

    let shape = JOB_MB.to_string();
    let criu = (0..JOBS).map(|_| criu_once(cluster, &shape)).collect::<Result<Vec<_>>>()?;
    let longest = |all: &[f64]| all.iter().copied().fold(0.0, f64::max);
    let (ours, theirs) = ([total_ms, longest(&downtimes)], [criu.iter().sum(), longest(&criu)]);
    println!("{JOBS} jobs, total and longest downtime: Holon {ours:.0?} ms, CRIU {theirs:.0?} ms");
    report.ratio("time to drain: Holon to CRIU", &ours[..1], &theirs[..1], Bar::AtMost(0.3))?;
    report.ratio("longest downtime: Holon to CRIU", &ours[1..], &theirs[1..], Bar::AtMost(0.05))
}
