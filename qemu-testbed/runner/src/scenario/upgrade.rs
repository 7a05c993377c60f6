//! Upgrades a cluster from the packages of the previous release, one node at a time, as the guide
//! describes it.

pub(super) mod answers;
pub(super) mod mirror;
pub(super) mod results;

use anyhow::{ensure, Context, Result};

use crate::build;
use crate::instance::ready;
use crate::support::cluster::{eventually, Cluster, SOON};
use crate::support::counting;
use crate::support::postgres::database::{self, Database, Fault};
use crate::support::released::{
    form_old, has_log, install_new, install_old, is_healthy, take_out, NO_STATE,
};
use crate::support::writers::{counted, home_of, Writers};
use crate::support::{joining, samples, soak};
use crate::ui::Step;

const FINISH: &str = "clusterctl upgrade finish";
/// The first of the job numbers that nodes take without a quorum.
const OWN_NUMBERS: u32 = 1_000_000;
const COUNTER: &str = "--portable --restart exec --cwd / -- \
    perl -e '$| = 1; for (1..1e6) { print qq($_\\n); select undef, undef, undef, 0.2 }'";

pub(crate) fn build_release() -> Result<()> {
    build::released::packages(build::released::PREVIOUS).map(drop)
}

/// The old release forms a cluster, in which a job, a checkpointed job and a service run through
/// the whole upgrade. Afterwards the second is rolled back, and the log restarts the first. With
/// `--soak`, it also leaves the samples for a release.
pub(crate) fn from_release(cluster: &mut Cluster) -> Result<()> {
    form_old(cluster)?;
    has_log(cluster)?;
    // The writers take part in each drain, so this job only has to leave the last old node.
    let job = cluster.run(cluster.len(), COUNTER)?;
    let writers = Writers::start(cluster)?;
    let mut last = writers.job;
    for node in 1..=cluster.len() {
        last = upgrade(cluster, node, &[job, writers.job, writers.service], last)?;
        if node == 1 {
            moves_both_ways(cluster, job)?;
            writers.moves_both_ways(cluster)?;
        } else {
            writers.are_protected(cluster)?;
        }
    }
    if soak::is_on() {
        samples::collect(cluster)?;
    }
    writers.finish_job(cluster)?;
    writers.finish_service(cluster)?;
    let encryption = cluster.json(1, "status")?["encryption"].take();
    ensure!(encryption["mode"] == "wireguard", "the cluster has the encryption {encryption}");
    cluster.sh(1, "clusterctl token create").context("the cluster can no longer grow")?;
    // A fresh disk would lack the node's key.
    survives_power_cut(cluster, job, Cluster::boot)?;
    joining::restore(cluster)
}

/// A cluster that began with release 0.1.0 has no log until its administrator asks for one.
pub(crate) fn without_log(cluster: &mut Cluster) -> Result<()> {
    let job = cluster.run(1, COUNTER)?;
    // A node that has job numbers but no log takes itself for an upgraded one.
    let drop_log = "systemctl stop holond && rm -r /var/lib/holon/log /var/lib/holon/log-stage";
    cluster.sh(1, &format!("clusterctl job kill {job} && ! clusterctl job wait {job}"))?;
    (1..=cluster.len()).try_for_each(|node| cluster.sh(node, drop_log).map(drop))?;
    ready::start_daemons(cluster.instance())?;

    awaits_finish(cluster, 2)?;
    cluster.sh(2, &format!("clusterctl job show {job}"))?;
    fails(cluster, 1, "clusterctl run -d --restart exec -- true", None, "no quorum")?;
    let own = cluster.run_as_root(1, "-- true")?;
    ensure!(own >= OWN_NUMBERS, "node1 got number {own} without a quorum");
    finish(cluster, job)?;
    let job = cluster.run(1, COUNTER)?;
    survives_power_cut(cluster, job, Cluster::start)
}

fn fails(cluster: &Cluster, node: usize, line: &str, code: Option<i32>, text: &str) -> Result<()> {
    let output = cluster.capture(node, &format!("{line} 2>&1"))?;
    let (status, said) = (output.status, String::from_utf8_lossy(&output.stdout));
    let has_failed = !status.success() && (code.is_none() || status.code() == code);
    ensure!(has_failed && said.contains(text), "`{line}` on node{node}: {status}: {said}");
    Ok(())
}

fn awaits_finish(cluster: &Cluster, node: usize) -> Result<()> {
    cluster.sh(node, "! test -e /var/lib/holon/log-stage").context("it has switched unasked")?;
    fails(cluster, node, "clusterctl status", Some(11), FINISH)
}

/// Has node2 create the log, and returns the last job number.
fn finish(cluster: &Cluster, last: u32) -> Result<u32> {
    // The nodes may not have exchanged their state yet.
    cluster.sh(2, &format!("{FINISH} || {{ sleep 5 && {FINISH}; }}"))?;
    is_healthy(cluster)?;
    has_log(cluster)?;
    numbers_follow(cluster, 1, last)
}

pub(crate) fn prepare_service() -> Result<()> {
    build_release().and_then(|()| database::prepare())
}

/// The old release creates PostgreSQL and its mirror, which the new one then treats as its own.
pub(crate) fn with_service(cluster: &mut Cluster) -> Result<()> {
    const STEPS: &[Fault] = &[
        ("upgrade node1", |db| upgrade_under_load(db, 1)),
        ("move the database between the releases", service_moves_both_ways),
        ("upgrade node2", |db| upgrade_under_load(db, 2)),
        ("upgrade node3", |db| upgrade_under_load(db, 3)),
        ("stop and start the database", stop_and_start),
        ("cut the database's home off", cut_home_off),
    ];
    install_old(cluster, NO_STATE)?;
    has_log(cluster)?;
    database::survives(cluster, "run --on node2", STEPS)
}

fn upgrade_under_load(db: &mut Database<'_>, node: usize) -> Result<()> {
    take_out(db.cluster, node)?;
    install_new(db.cluster, node)?;
    is_healthy(db.cluster)?;
    has_first_instance(db)
}

/// Only node1 has the new release.
fn service_moves_both_ways(db: &mut Database<'_>) -> Result<()> {
    for (from, to) in [(2, 1), (1, 2)] {
        db.cluster.sh(from, &format!("clusterctl job move postgresql --to node{to}"))?;
        has_first_instance(db)?;
    }
    Ok(())
}

fn has_first_instance(db: &Database<'_>) -> Result<()> {
    db.writes()?;
    let row = db.row()?;
    ensure!(db.instances() == 1 && row["restarts"] == 0, "the database was restarted: {row}");
    Ok(())
}

fn stop_and_start(db: &mut Database<'_>) -> Result<()> {
    let job = db.row()?["job"].clone();
    db.restarts(|db| {
        db.clusterctl("service stop postgresql")?;
        ensure!(db.query("select 1").is_err(), "the stopped database has answered");
        is_healthy(db.cluster)?;
        db.clusterctl("service start postgresql").map(drop)
    })?;
    ensure!(db.row()?["job"] == job, "the service has lost its number {job}");
    Ok(())
}

fn cut_home_off(db: &mut Database<'_>) -> Result<()> {
    let (home, _) = db.nodes()?;
    db.fails_over(|db| db.isolate(home, true))?;
    db.isolate(home, false)
}

/// Upgrades a node while `jobs` run, and returns the last job number.
fn upgrade(cluster: &mut Cluster, node: usize, jobs: &[u32], last: u32) -> Result<u32> {
    let step = Step::start(format!("upgrade node{node}"));
    take_out(cluster, node)?;
    install_new(cluster, node)?;
    is_healthy(cluster)?;
    let last = numbers_follow(cluster, 1, last)?;
    jobs.iter().try_for_each(|job| has_kept_counting(cluster, *job))?;
    step.done();
    Ok(last)
}

fn survives_power_cut(
    cluster: &mut Cluster,
    job: u32,
    power_on: fn(&mut Cluster, usize) -> Result<()>,
) -> Result<()> {
    let home = home_of(cluster, job)?;
    cluster.kill(home)?;
    let other = home % cluster.len() + 1;
    eventually("the job to run again elsewhere", 2 * SOON, || {
        let row = cluster.json(other, &format!("job show {job}"))?;
        Ok((row["state"] == "running" && row["restarts"] == 1).then_some(()))
    })?;
    cluster.sh(other, &format!("clusterctl job kill {job}"))?;
    power_on(cluster, home)?;
    is_healthy(cluster)
}

/// Moves a process in each direction, while only node1 has the new release. The job's home moves
/// only with `--soak`, because that of the checkpointed job takes the same way.
fn moves_both_ways(cluster: &Cluster, job: u32) -> Result<()> {
    for (from, to) in [(2, 1), (1, 2)] {
        if soak::is_on() {
            cluster.sh(from, &format!("clusterctl job move {job} --to node{to}"))?;
            has_kept_counting(cluster, job)?;
        }
        let file = "/home/user/mixed.out";
        let counter = cluster.run(from, &format!("--no-balance -- {}", counting::command(file)))?;
        cluster.migrate(&cluster.find(from, counter, "counter")?, to)?;
        counting::finished(cluster, from, counter, file)?;
    }
    Ok(())
}

/// Checks that each node from `first` on gets a job number from a quorum. Returns the last one.
fn numbers_follow(cluster: &Cluster, first: usize, mut last: u32) -> Result<u32> {
    for node in first..=cluster.len() {
        let job = cluster.run_as_root(node, "-- true")?;
        ensure!((last + 1..OWN_NUMBERS).contains(&job), "node{node} got {job} after {last}");
        cluster.sh(node, &format!("clusterctl job wait {job}"))?;
        last = job;
    }
    Ok(last)
}

fn has_kept_counting(cluster: &Cluster, job: u32) -> Result<()> {
    let row = cluster.json(1, &format!("job show {job}"))?;
    ensure!(row["state"] == "running" && row["restarts"] == 0, "the job was interrupted: {row}");
    let count = || {
        let log = cluster.sh(1, &format!("clusterctl job logs {job}"))?;
        counted(&log).with_context(|| format!("the log of job {job}"))
    };
    let before = count()?;
    eventually("the job's log to grow", SOON, || Ok((count()? > before).then_some(())))
}
