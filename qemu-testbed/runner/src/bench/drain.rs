//! What it costs to move the home of a job, and to drain a node on which jobs were started.

use anyhow::{ensure, Context, Result};
use serde_json::Value;

use super::criu::{self, Mode};
use super::report::{median, Bar, Report};
use super::series::Series;
use super::work::{self, Work};
use super::{guests, options, profile};
use crate::support::cluster::{as_user, eventually, Cluster, PROGRAMS, SOON};

const ROUNDS: usize = 3;
/// The drained node has this many jobs, of this size each.
const JOBS: usize = 20;
const JOB_MB: u32 = 10;
/// CRIU's mode with the shortest pause is slow, so it moves only this many of them.
const GENTLE_MOVES: usize = 5;
const COLUMNS: [&str; 3] = ["s in all", "ms longest pause", "ms median pause"];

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

/// A drain of node1, beside CRIU's moves of the same programs to node2. CRIU runs twice in each
/// round, in the mode with the least work and in that with the shortest pause.
pub(super) fn node(cluster: &mut Cluster, report: &mut Report) -> Result<()> {
    let cluster = &*cluster;
    let trial = |mode| Ok(with_criu(cluster, mode, (1, 1), 1)?.0[1]);
    let modes = match options::holon_only() {
        true => Vec::new(),
        false => vec![(Mode::Plain, JOBS, 4), (Mode::best(trial), GENTLE_MOVES, 1)],
    };
    let name = |(mode, moved, at_once): (Mode, usize, usize)| {
        format!("CRIU ({mode:?}, {moved} moves, {at_once} at a time)")
    };
    let mut ours = Series::new("Holon", COLUMNS);
    let mut peers = Vec::from_iter(modes.iter().map(|it| Series::peer(&name(*it), COLUMNS)));
    let discarded = options::discarded(options::rounds());
    for round in 0..discarded + options::rounds() {
        ours.add(Ok(drain(cluster)?));
        for (&(mode, moved, at_once), theirs) in modes.iter().zip(&mut peers) {
            theirs.add(with_criu(cluster, mode, (JOBS, moved), at_once));
        }
        if round < discarded {
            peers.iter_mut().chain([&mut ours]).for_each(Series::discard);
        }
    }
    if let [fastest, gentlest] = &peers[..] {
        let (time, pause) = (Bar::AtMost(0.65), Bar::AtMost(0.7));
        work::compare(report, "drain: to CRIU", [&ours.work, &fastest.work], [time, Bar::Shown]);
        ours.compare(report, "time to drain: Holon to CRIU", fastest, 0, time);
        ours.compare(report, "longest pause: Holon to CRIU", gentlest, 1, pause);
    }
    Ok(())
}

fn drain(cluster: &Cluster) -> Result<([f64; 3], Work)> {
    let start = as_user(&starts(JOBS, "clusterctl run -d --portable --cwd /tmp --"));
    cluster.sh(1, &start)?;
    let figures = observe(cluster, (JOBS, JOBS), || {
        let result = cluster.json(2, "drain node1")?;
        let downtimes = result["jobs"].as_array().into_iter().flatten().map(downtime_ms);
        println!("  downtimes in ms: {:.0?}", downtimes.collect::<Result<Vec<_>>>()?);
        result["seconds"].as_f64().with_context(|| format!("no duration in {result}"))
    });
    cluster.sh(2, "clusterctl uncordon node1").and(figures)
}

/// Starts `count` programs, and moves `moved` of them.
fn with_criu(
    cluster: &Cluster,
    mode: Mode,
    (count, moved): (usize, usize),
    at_once: usize,
) -> Result<([f64; 3], Work)> {
    let pids = cluster.sh(1, &starts(count, criu::SPAWN))?;
    let pids = pids.lines().take(moved).map(str::parse).collect::<Result<Vec<u32>, _>>()?;
    observe(cluster, (count, moved), || {
        Ok(criu::migrate(cluster, 1, 2, mode, &pids, at_once)?.total_ms / 1e3)
    })
}

fn starts(count: usize, prefix: &str) -> String {
    format!("for each in $(seq {count}); do {prefix} {PROGRAMS}/stalls {JOB_MB} || exit; done")
}

/// Has the programs on node1 measure their pauses during `empty`, which returns its duration in
/// seconds, and ends them.
fn observe(
    cluster: &Cluster,
    (count, moved): (usize, usize),
    empty: impl FnOnce() -> Result<f64>,
) -> Result<([f64; 3], Work)> {
    let signal = |node, name| cluster.sh(node, &format!("pkill -{name} '^stalls[-=]'; true"));
    let names = |node, prefix: &str, count: usize| {
        eventually(&format!("{count} programs named {prefix}"), SOON, || {
            let all = cluster.sh(node, "ps -e -o comm=")?;
            let rests = all.lines().filter_map(|name| name.strip_prefix(prefix).map(String::from));
            Ok(Some(rests.collect::<Vec<_>>()).filter(|it| it.len() == count))
        })
    };
    let measure = || -> Result<([f64; 3], Work)> {
        names(1, "stalls-ready", count)?;
        set_clock(cluster)?;
        signal(1, "USR2")?;
        let (seconds, work) = profile::during(cluster, "drain", || work::during(empty))?;
        signal(2, "USR1")?;
        let pauses: Result<Vec<f64>, _> =
            names(2, "stalls=", moved)?.iter().map(|it| it.parse()).collect();
        let pauses = pauses.context("the memory of a program has changed")?;
        Ok(([seconds, pauses.iter().copied().fold(0.0, f64::max), median(&pauses)], work))
    };
    let figures = measure();
    signal(1, "KILL").and(signal(2, "KILL")).and(figures)
}

/// A pause begins on the clock of node1, and ends on that of node2.
fn set_clock(cluster: &Cluster) -> Result<()> {
    let address = guests::address(cluster, 1);
    let line = |role| format!("python3 -S {}/clock.py {role} {address}", guests::SCRIPTS);
    let server = cluster.begin(1, &line("serve"))?;
    cluster.sh(2, &line("follow"))?;
    server.finish().map(drop)
}
