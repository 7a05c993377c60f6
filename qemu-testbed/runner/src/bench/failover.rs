//! PostgreSQL on DRBD, under Holon and under Pacemaker, as its clients see it.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{ensure, Context, Result};
use serde::Deserialize;

use super::report::{Bar, Report};
use crate::place;
use crate::support::balancer::timescale;
use crate::support::cluster::Cluster;
use crate::support::network::between;
use crate::support::packages::unpack_on;
use crate::support::postgres::{self, during, Client};
use crate::switch::Faults;

/// A multiple of the intervals of both sides' checks, except the one of Pacemaker's `pgsql`.
const IDLE_S: f64 = 20.0;
const LOAD_MINUTES: u64 = 10;
const SCRIPTS: &str = "/var/tmp/failover";
const PACKAGES: &str = "pacemaker pacemaker-cli-utils corosync resource-agents";
const ALL: &[usize] = &[1, 2, 3];
const HOLON_STEPS: &str = "journalctl -u holond --no-hostname -n 40 | cut -c8-250";
const HOLON_STATE: &str = "clusterctl job show postgresql; clusterctl volume list; \
    clusterctl events | tail -n 20; clusterctl job logs postgresql | tail -n 15";

/// The figures of one side, as far as it has got.
#[derive(Default)]
struct Figures {
    idle_cpu_ms: Option<f64>,
    idle_memory_mib: Option<f64>,
    move_gap_s: Option<f64>,
    outage_s: Option<f64>,
}

/// The cost of an idle cluster, a planned move, and a power cut.
pub(super) fn outage(cluster: &mut Cluster, report: &mut Report) -> Result<()> {
    let ours = holon(cluster, report);
    // Nothing of the first side may remain, so all nodes get fresh disks.
    let dir = cluster.instance().config.dir.clone();
    *cluster = Cluster::up(&dir, super::Size { nodes: 3, ..super::SIZE }, super::SEED)?;
    let peer = pacemaker(cluster, report);
    for (what, both, bar) in [
        ("outage after a power cut", ours.outage_s.zip(peer.outage_s), 0.7),
        ("longest gap in a move", ours.move_gap_s.zip(peer.move_gap_s), 0.5),
        ("idle CPU time", ours.idle_cpu_ms.zip(peer.idle_cpu_ms), 1.0),
        ("idle memory", ours.idle_memory_mib.zip(peer.idle_memory_mib), 1.0),
    ] {
        // The failure of a side is in the report already.
        let Some((ours, peer)) = both else { continue };
        report.ratio(&format!("{what}: Holon to Pacemaker"), &[ours], &[peer], Bar::AtMost(bar))?;
    }
    Ok(())
}

pub(super) fn holon_alone(cluster: &mut Cluster, report: &mut Report) -> Result<()> {
    holon(cluster, report).outage_s.map(drop).context("it ended early")
}

pub(super) fn pacemaker_alone(cluster: &mut Cluster, report: &mut Report) -> Result<()> {
    pacemaker(cluster, report).outage_s.map(drop).context("it ended early")
}

/// Counts the restarts under full load, on links that lose packets.
pub(super) fn load(cluster: &mut Cluster, report: &mut Report) -> Result<()> {
    step("install PostgreSQL and DRBD", || postgres::install(cluster))?;
    step("start the database", || postgres::start(cluster))?;
    let before = restarts(cluster)?;
    let seen = during(cluster, Client::FullLoad, |cluster| strain(cluster, before));
    show(cluster, &[3], HOLON_STATE);
    show(cluster, ALL, HOLON_STEPS);
    let is_broken = seen?.is_broken;
    report.value("false failovers", restarts(cluster)? - before, Bar::AtMost(0.0));
    // A client whose connection has broken puts no load on the database any more.
    report.count("a connection broke under load", is_broken.into(), Bar::AtMost(0.0));
    Ok(())
}

fn restarts(cluster: &Cluster) -> Result<f64> {
    cluster.json(3, "job show postgresql")?["restarts"].as_f64().context("no restart count")
}

fn strain(cluster: &mut Cluster, restarts_before: f64) -> Result<()> {
    for (a, b) in [(1, 2), (1, 3), (2, 3)] {
        between(cluster, a, b, Faults { loss: 0.05, ..Faults::default() })?;
    }
    // The losses slow pgbench down so much that it alone would leave the CPUs idle.
    let spin = format!("timeout {LOAD_MINUTES}m sh -c 'while :; do :; done'; [ $? = 124 ]");
    let (loops, began) = ([cluster.begin(1, &spin)?, cluster.begin(2, &spin)?], Instant::now());
    for minute in 1..=LOAD_MINUTES {
        thread::sleep(Duration::from_secs(60 * minute).saturating_sub(began.elapsed()));
        match restarts(cluster) {
            Ok(now) => println!("  minute {minute}: {} restarts", now - restarts_before),
            Err(error) => println!("  minute {minute}: {error:#}"),
        }
    }
    for running in loops {
        let output = running.finish()?;
        ensure!(output.status.success(), "a busy loop ended early: {output:?}");
    }
    cluster.instance().link_clear()
}

fn holon(cluster: &mut Cluster, report: &mut Report) -> Figures {
    println!("Holon");
    let mut figures = Figures::default();
    if let Err(error) = measure_holon(cluster, report, &mut figures) {
        report.missing("Holon's side", &error);
    }
    show(cluster, &[3], HOLON_STATE);
    show(cluster, ALL, HOLON_STEPS);
    figures
}

fn measure_holon(cluster: &mut Cluster, report: &mut Report, figures: &mut Figures) -> Result<()> {
    prepare(cluster)?;
    let first = step("start the database", || postgres::start(cluster))?;
    step("idle", || idle(cluster, figures))?;
    match step("drain", || postgres::drain(cluster, first)) {
        Ok(seen) => {
            println!("  a connection broke: {}", seen.is_broken);
            report.count("drains that broke a connection", seen.is_broken.into(), Bar::AtMost(0.0));
            figures.move_gap_s = Some(seen.gap_s);
        }
        Err(error) => {
            report.missing("Holon's drain", &error);
            show(cluster, &[3], &format!("clusterctl undrain node{first}"));
        }
    }
    let home = postgres::home(cluster)?;
    // The power cut erases this journal.
    show(cluster, &[home], HOLON_STEPS);
    figures.outage_s = Some(cut_power(cluster, home)?);
    Ok(())
}

fn pacemaker(cluster: &mut Cluster, report: &mut Report) -> Figures {
    println!("Pacemaker");
    let mut figures = Figures::default();
    if let Err(error) = measure_pacemaker(cluster, &mut figures) {
        report.missing("Pacemaker's side", &error);
        show(cluster, ALL, &script("describe", 1.0));
    }
    figures
}

fn measure_pacemaker(cluster: &mut Cluster, figures: &mut Figures) -> Result<()> {
    prepare(cluster)?;
    let scale = timescale(cluster)?;
    let set_up = |node| {
        cluster.sh(node, "systemctl stop holond && rmmod holon")?;
        unpack_on(cluster, node, PACKAGES)?;
        cluster.sh(node, &script("prepare", scale))
    };
    step("create the database and start Pacemaker", || on_each(ALL, set_up))?;
    step("configure it", || cluster.sh(3, &script("configure", scale)))?;
    let home = |cluster: &Cluster| {
        let name = cluster.sh(3, &script("home", scale))?;
        let node = (1..=2).find(|node| name == format!("node{node}"));
        node.with_context(|| format!("the database runs on {name:?}"))
    };
    let second: usize = 3 - step("start the database", || home(cluster))?;
    step("idle", || idle(cluster, figures))?;
    let line = format!("crm_resource --move --resource db --node node{second}");
    let seen = step("move", || during(cluster, Client::Reconnect, |it| it.sh(3, &line).map(drop)))?;
    ensure!(home(cluster)? == second, "the database has not moved to node{second}");
    figures.move_gap_s = Some(seen.gap_s);
    // The loss of the coordinator adds an election, and a failed action adds a recovery.
    show(cluster, &[3], "crm_mon --one-shot --failcounts");
    show(cluster, &[second], &script("steps", scale));
    figures.outage_s = Some(cut_power(cluster, second)?);
    show(cluster, &[3 - second], &script("steps", scale));
    Ok(())
}

fn script(step: &str, scale: f64) -> String {
    format!("timeout -v 900 bash {SCRIPTS}/pacemaker.sh {step} {scale}")
}

fn prepare(cluster: &Cluster) -> Result<()> {
    let scripts = place::repo().join("qemu-testbed/scenario/failover");
    step("install PostgreSQL and DRBD", || {
        on_each(ALL, |node| cluster.push(node, &scripts, "/var/tmp"))?;
        postgres::install(cluster)
    })
}

/// Measures what all machines together use while the database has no client.
fn idle(cluster: &Cluster, figures: &mut Figures) -> Result<()> {
    #[derive(Deserialize)]
    struct Used {
        cpu_ms: f64,
        memory_mib: f64,
    }
    let seconds = IDLE_S * timescale(cluster)?;
    let all: Vec<Used> = on_each(ALL, |node| {
        // What the setup has written would otherwise reach the disk during the measurement.
        let text = cluster.sh(node, &format!("sync && python3 -S {SCRIPTS}/idle.py {seconds}"))?;
        println!("  node{node}: {text}");
        Ok(serde_json::from_str(&text)?)
    })?;
    let cpu: f64 = all.iter().map(|it| it.cpu_ms).sum();
    let memory: f64 = all.iter().map(|it| it.memory_mib).sum();
    println!("  all nodes: {cpu:.0} ms of CPU time in {seconds} s, {memory:.0} MiB");
    (figures.idle_cpu_ms, figures.idle_memory_mib) = (Some(cpu), Some(memory));
    Ok(())
}

/// Returns the time from the last answer before the cut to the first one after it.
fn cut_power(cluster: &mut Cluster, node: usize) -> Result<f64> {
    step(&format!("cut the power of node{node}"), || {
        Ok(during(cluster, Client::Watchful, |cluster| cluster.kill(node))?.gap_s)
    })
}

/// Announces a step, and names it in its error.
fn step<T>(what: &str, act: impl FnOnce() -> Result<T>) -> Result<T> {
    println!("- {what}");
    let began = Instant::now();
    let result = act().with_context(|| what.to_owned());
    println!("  (took {:.0} s)", began.elapsed().as_secs_f64());
    result
}

/// Prints a command's output. It may fail, and the node may be off.
fn show(cluster: &Cluster, nodes: &[usize], line: &str) {
    let line = format!("exec 2>&1; {line}");
    for node in nodes {
        let output = cluster.capture_within(*node, &line, Duration::from_secs(60));
        for text in String::from_utf8_lossy(&output.map(|it| it.stdout).unwrap_or_default()).lines()
        {
            println!("    node{node}| {text}");
        }
    }
}

/// Acts on several nodes at once. The error has all failures, because one may cause the others.
fn on_each<T: Send>(nodes: &[usize], act: impl Fn(usize) -> Result<T> + Sync) -> Result<Vec<T>> {
    let results: Vec<Result<T>> = thread::scope(|scope| {
        let all: Vec<_> = nodes.iter().map(|it| scope.spawn(|| act(*it))).collect();
        all.into_iter().map(|it| it.join().ok().context("a thread has panicked")?).collect()
    });
    let errors: Vec<_> =
        results.iter().filter_map(|it| Some(format!("{:#}", it.as_ref().err()?))).collect();
    ensure!(errors.is_empty(), errors.join("\n"));
    results.into_iter().collect()
}
