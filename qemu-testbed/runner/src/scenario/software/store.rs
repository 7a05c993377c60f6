//! A node stores an environment once, if it has room, and only while a job needs it.

use anyhow::{ensure, Context, Result};

use crate::instance::ready;
use crate::support::balancer;
use crate::support::cluster::{as_user, eventually, Cluster, SOON};
use crate::support::environments::Environment::Virtual;
use crate::support::environments::{describe, protect, set_up, start_over, Project};
use crate::support::module::AWAIT_INITS;
use crate::support::released::UNLOAD;
use crate::support::soak;
use crate::ui::Step;

const REPLICA: usize = 2;
/// The size of a file in the environment. No other file has it.
const LARGE_MB: u64 = 101;
/// What stored checkpoints leave free on a guest's disk, and room for some of them.
const FREE_MB: &str = "$(df -m --output=size . | tail -n 1) / 20 + 60";
/// The first job has to become protected without waiting for its next checkpoint.
const CHECKPOINTS: &str = "--checkpoint-every 1h";

pub(crate) fn run(cluster: &mut Cluster) -> Result<()> {
    set_up(cluster, &[Virtual])?;
    // The content is new, because an earlier run may have left its own in the store.
    cluster.sh(1, &as_user(&format!("yes $(date +%N) | head -c {LARGE_MB}M >venv/lib/large")))?;
    let project = Project::new(cluster, "stored", Virtual, "six")?;
    let fill = format!(
        "cd /var/lib; fallocate -l $(($(df -m --output=avail . | tail -n 1) - ({FREE_MB})))M filler"
    );
    // The other node stays full, so all replicas go to the same one.
    (2..=3).try_for_each(|node| cluster.sh(node, &fill).map(drop))?;
    let mut jobs = vec![project.start(cluster, CHECKPOINTS)?];
    has_no_room(cluster, jobs[0].number)?;

    let step = Step::start("protect the first job");
    cluster.sh(REPLICA, "rm /var/lib/filler")?;
    protect(cluster, jobs[0].number)?;
    step.done();
    let before = used_mb(cluster)?;
    let count = if soak::is_on() { 4 } else { 2 };
    while jobs.len() < count {
        let step = Step::start("start and protect another job");
        jobs.push(project.start(cluster, CHECKPOINTS)?);
        let nodes = protect(cluster, jobs[jobs.len() - 1].number)?["checkpoint"]["nodes"].take();
        ensure!(nodes[1] == format!("node{REPLICA}"), "the checkpoint is on {nodes}");
        step.done();
    }
    let (more, inodes) = (used_mb(cluster)?.saturating_sub(before), copies(cluster)?);
    ensure!(more < LARGE_MB, "the further jobs take {more} MB");
    ensure!(inodes == 1, "node{REPLICA} has {inodes} copies of the environment");

    jobs.iter().try_for_each(|job| job.finish(cluster))?;
    cluster.sh(3, "rm /var/lib/filler")?;
    // Without jobs, the nodes can do with the timeouts of real machines, which saves minutes here.
    let usual = balancer::timescale(cluster)?;
    set_timescale(cluster, 1.0)?;
    eventually("the environment to be removed", 3 * SOON, || {
        // Searching the store takes seconds.
        let is_freed = used_mb(cluster)? + LARGE_MB / 2 < before;
        Ok((is_freed && copies(cluster)? == 0).then_some(()))
    })?;
    set_timescale(cluster, usual)?;
    start_over(cluster, &[])
}

fn set_timescale(cluster: &mut Cluster, value: f64) -> Result<()> {
    let edit = format!("sed -i 's/^timescale = .*/timescale = {value}/' /etc/holon/nodes.toml");
    for node in 1..=cluster.len() {
        cluster.sh(node, &format!("{AWAIT_INITS}; {UNLOAD} && {edit} && sync"))?;
    }
    ready::start_daemons(cluster.instance())
}

/// The job is unprotected for that reason, although its checkpoint alone would fit.
fn has_no_room(cluster: &Cluster, job: u32) -> Result<()> {
    eventually("the lack of room to be reported", 3 * SOON, || {
        let row = cluster.json(1, &format!("job show {job}"))?;
        ensure!(!row["unprotected"].is_null(), "the job counts as protected");
        ensure!(row["state"] == "running", "the job has not survived");
        let why = row["restore_obstacle"].as_str().unwrap_or_default();
        Ok((why.contains("/home/user/venv") && why.contains("free some space")).then_some(()))
    })
    .with_context(|| describe(cluster, job))
}

fn used_mb(cluster: &Cluster) -> Result<u64> {
    Ok(cluster.sh(REPLICA, "df -m --output=used /var/lib | tail -n 1")?.trim().parse()?)
}

/// The number of inodes with the large file on the replica's node.
fn copies(cluster: &Cluster) -> Result<usize> {
    let bytes = LARGE_MB << 20;
    let find = format!("find /var/lib/holon -size {bytes}c -printf '%i\\n' 2>/dev/null | sort -u");
    Ok(cluster.sh(REPLICA, &find)?.lines().count())
}
