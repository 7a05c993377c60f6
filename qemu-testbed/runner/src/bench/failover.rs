//! PostgreSQL on DRBD, under Holon and under Pacemaker, as its clients see it.

use std::thread;
use std::time::Duration;

use anyhow::{ensure, Context, Result};

use super::report::{Bar, Report};
use crate::place;
use crate::support::balancer::timescale;
use crate::support::cluster::Cluster;
use crate::support::network::between;
use crate::support::packages::unpack_on;
use crate::support::postgres::{self, during, Client};
use crate::switch::Faults;

const MOVES: usize = 3;
const IDLE_S: u32 = 60;
const LOAD_TIME: Duration = Duration::from_secs(600);
const SCRIPTS: &str = "/var/tmp/failover";

/// The figures of one side.
#[derive(Debug)]
struct Figures {
    /// CPU time in ms and memory in MiB, of all nodes together.
    idle: [f64; 2],
    move_gaps_s: Vec<f64>,
    outage_s: f64,
}

/// The cost of an idle cluster, planned moves, and a power cut.
pub(super) fn outage(cluster: &mut Cluster, report: &mut Report) -> Result<()> {
    let ours = holon(cluster, report)?;
    println!("Holon: {ours:.1?}");
    // Nothing of the first side may remain, so all nodes get fresh disks.
    let dir = cluster.instance().config.dir.clone();
    *cluster = Cluster::up(&dir, super::Size { nodes: 3, ..super::SIZE }, super::SEED)?;
    let peer =
        pacemaker(cluster).with_context(|| cluster.sh(3, "crm_mon -1rf").unwrap_or_default())?;
    println!("Pacemaker: {peer:.1?}");
    let mut ratio = |what: &str, ours: &[f64], peer: &[f64], bar| {
        report.ratio(&format!("{what}: Holon to Pacemaker"), ours, peer, Bar::AtMost(bar))
    };
    ratio("outage after a power cut", &[ours.outage_s], &[peer.outage_s], 0.7)?;
    ratio("longest gap in a move", &ours.move_gaps_s, &peer.move_gaps_s, 0.5)?;
    ratio("idle CPU time", &ours.idle[..1], &peer.idle[..1], 1.0)?;
    ratio("idle memory", &ours.idle[1..], &peer.idle[1..], 1.0)
}

/// Counts the restarts under full load, on links that lose packets.
pub(super) fn load(cluster: &mut Cluster, report: &mut Report) -> Result<()> {
    postgres::install(cluster)?;
    postgres::start(cluster)?;
    let restarts = |cluster: &Cluster| {
        cluster.json(3, "job show postgresql")?["restarts"].as_f64().context("no restart count")
    };
    let before = restarts(cluster)?;
    during(cluster, Client::FullLoad, |cluster| {
        for (a, b) in [(1, 2), (1, 3), (2, 3)] {
            between(cluster, a, b, Faults { loss: 0.05, ..Faults::default() })?;
        }
        // The losses slow pgbench down so much that it alone would leave the CPUs idle.
        let spin = format!("timeout {} sh -c 'while :; do :; done'; :", LOAD_TIME.as_secs());
        on_each(cluster, &[1, 2], &spin)?;
        cluster.instance().link_clear()
    })?;
    report.value("false failovers", restarts(cluster)? - before, Bar::AtMost(0.0));
    Ok(())
}

fn holon(cluster: &mut Cluster, report: &mut Report) -> Result<Figures> {
    prepare(cluster)?;
    let idle = idle(cluster, "holond")?;
    let (mut home, mut move_gaps_s, mut broken) = (postgres::start(cluster)?, Vec::new(), 0);
    for _ in 0..MOVES {
        let seen = postgres::drain(cluster, home)?;
        move_gaps_s.push(seen.gap_s);
        (home, broken) = (3 - home, broken + usize::from(seen.is_broken));
    }
    report.count("drains that broke a connection", broken, Bar::AtMost(0.0));
    let steps = on_each(cluster, &[1, 2], "journalctl -u holond -o cat | grep 'handover of'; :")?;
    println!("{}", steps.join("\n"));
    let outage_s = during(cluster, Client::Watchful, |cluster| cluster.kill(home))?.gap_s;
    Ok(Figures { idle, move_gaps_s, outage_s })
}

fn pacemaker(cluster: &mut Cluster) -> Result<Figures> {
    prepare(cluster)?;
    let scale = timescale(cluster)?;
    let step = |name| format!("timeout 600 bash {SCRIPTS}/pacemaker.sh {name} {scale}");
    for node in 1..=3 {
        unpack_on(cluster, node, "pacemaker pacemaker-cli-utils corosync resource-agents")?;
    }
    on_each(cluster, &[1, 2, 3], "systemctl stop holond && rmmod holon")?;
    on_each(cluster, &[1, 2, 3], &step("start"))?;
    let idle = idle(cluster, "corosync pacemaker")?;
    on_each(cluster, &[1, 2], &step("mirror"))?;
    cluster.sh(1, &step("format"))?;
    cluster.sh(3, &step("configure"))?;
    let (mut home, mut move_gaps_s) = (1, Vec::new());
    for _ in 0..MOVES {
        home = 3 - home;
        let line = format!("crm_resource --move --resource db --node node{home}");
        move_gaps_s.push(during(cluster, Client::Reconnect, |it| it.sh(3, &line).map(drop))?.gap_s);
        cluster.sh(3, "crm_resource --clear --resource db && crm_resource --wait")?;
        cluster.sh(home, "mountpoint /srv/pg")?;
    }
    let outage_s = during(cluster, Client::Watchful, |cluster| cluster.kill(home))?.gap_s;
    Ok(Figures { idle, move_gaps_s, outage_s })
}

fn prepare(cluster: &Cluster) -> Result<()> {
    let scripts = place::repo().join("qemu-testbed/scenario/failover");
    (1..=3).try_for_each(|node| cluster.push(node, &scripts, "/var/tmp"))?;
    postgres::install(cluster)
}

/// What these systemd units and Holon's module use while there is no service.
fn idle(cluster: &Cluster, units: &str) -> Result<[f64; 2]> {
    let mut sums = [0.0; 2];
    for text in
        on_each(cluster, &[1, 2, 3], &format!("python3 -S {SCRIPTS}/idle.py {IDLE_S} {units}"))?
    {
        let [cpu, memory]: [f64; 2] = serde_json::from_str(&text)?;
        ensure!(memory > 0.0, "{units} is not running");
        sums = [sums[0] + cpu, sums[1] + memory];
    }
    Ok(sums)
}

/// Runs a shell command on several nodes at once.
fn on_each(cluster: &Cluster, nodes: &[usize], line: &str) -> Result<Vec<String>> {
    thread::scope(|scope| {
        let all: Vec<_> = nodes.iter().map(|it| scope.spawn(|| cluster.sh(*it, line))).collect();
        all.into_iter().map(|it| it.join().ok().context("a thread has panicked")?).collect()
    })
}
