//! The home of a lent job fails, and its next home is drained.
//!
//! The machine that lends is also a member, because a takeover needs three nodes.

use anyhow::{ensure, Context, Result};

use crate::support::cluster::{eventually, Cluster, SOON};
use crate::support::ledger::Ledger;
use crate::support::outsider;

const LENDER: usize = 3;
const LOG: &str = "/run/lend.log";

/// The job is lent three times, and has the output and the files of one undisturbed run.
pub(crate) fn run(cluster: &mut Cluster) -> Result<()> {
    outsider::authorize(cluster, (LENDER, "root"), 1, "lab", "--lend")?;
    let ledger = Ledger::new(cluster, 1, "lent-home", 200)?;
    cluster.sh(1, "sync")?;
    play(cluster, &ledger).with_context(|| {
        let line = format!("cat {LOG}; clusterctl job list; clusterctl events | tail -n 60");
        cluster.sh(LENDER, &line).unwrap_or_default()
    })?;
    cluster.sh(LENDER, "systemctl stop lend && clusterctl uncordon node2")?;
    [1, LENDER].into_iter().try_for_each(|node| outsider::revoke(cluster, node))
}

fn play(cluster: &mut Cluster, ledger: &Ledger) -> Result<()> {
    let job = start(cluster, ledger)?;
    says(cluster, job, "running here", 1)?;
    let first = last_checkpoint(cluster, job, "node1")?;
    eventually("a checkpoint from the lender", 2 * SOON, || {
        Ok((last_checkpoint(cluster, job, "node1")? > first).then_some(()))
    })?;

    // The lender's connection leads to the home, and breaks with it.
    cluster.kill(1)?;
    eventually("the takeover", 3 * SOON, || {
        let row = cluster.json(2, &format!("job show {job}"))?;
        ensure!(row["state"] != "lost", "{row}");
        Ok((row["home"] != "node1").then_some(()))
    })?;
    cluster.boot(1)?;
    says(cluster, job, "running here", 2)?;
    last_checkpoint(cluster, job, "node2")?;
    let copies = cluster.sh(LENDER, "pgrep -cf '^python3 -S ledger.py'")?;
    ensure!(copies == "1", "the lender runs {copies} copies of the job");

    for words in ["drain node2 --dry-run", "drain node2"] {
        let said = cluster.sh(2, &format!("clusterctl {words} 2>&1"))?;
        ensure!(said.contains("restarted on another node"), "`{words}` omits the job:\n{said}");
    }
    says(cluster, job, "handed back", 1)?;
    says(cluster, job, "running here", 3)?;

    let output = Ledger::finish(cluster, 1, job)?;
    ensure!(output == ledger.output, "the job has printed:\n{output}");
    says(cluster, job, "results sent", 1)?;
    ledger.has_results(cluster, 1, &ledger.directory)
}

fn start(cluster: &Cluster, ledger: &Ledger) -> Result<u32> {
    // The replica goes to node2, which a takeover therefore prefers.
    cluster.sh(LENDER, "clusterctl cordon $(hostname)")?;
    let (directory, command) = (&ledger.directory, format!("{} hurry", ledger.command()));
    let job = cluster
        .run(1, &format!("--may-leave --checkpoint-every 10s --cwd {directory} -- {command}"))?;
    let line = format!(
        "clusterctl uncordon $(hostname) && : >{LOG} && \
         systemd-run --collect -u lend -p KillMode=mixed -p StandardError=append:{LOG} \
         clusterctl lend --to user@lab --any-software --cpus 1 --memory 128M --disk 128M"
    );
    cluster.sh(LENDER, &line).map(|_| job)
}

/// The number of the job's last checkpoint. The job must be lent, and have this home.
fn last_checkpoint(cluster: &Cluster, job: u32, home: &str) -> Result<u64> {
    let row = cluster.json(2, &format!("job show {job}"))?;
    ensure!(row["state"] == "lent" && row["home"] == home, "it is not lent by {home}: {row}");
    row["checkpoint"]["number"].as_u64().context("no checkpoint")
}

/// Waits until `clusterctl lend` has reported something about the job `count` times.
fn says(cluster: &Cluster, job: u32, words: &str, count: usize) -> Result<()> {
    eventually(&format!("line {count} with `{words}`"), 3 * SOON, || {
        let lines = cluster.sh(LENDER, &format!("grep '^job {job}:.*{words}' {LOG}; true"))?;
        ensure!(lines.lines().count() <= count, "too many lines with `{words}`");
        Ok((lines.lines().count() == count).then_some(()))
    })
}
