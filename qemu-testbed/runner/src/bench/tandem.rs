//! What `--tandem` costs a computation and a server.

use std::thread;
use std::time::Duration;

use anyhow::{ensure, Context, Result};

use super::guests::{self, SCRIPTS};
use super::report::{median, spread, Bar, Report};
use crate::support::cluster::Cluster;
use crate::support::redis::{Redis, CLIENT_NODE};

const UNPROTECTED: &str = "--portable --no-balance";
/// How long the computation takes without checkpoints.
const COMPUTATION_S: f64 = 30.0;
/// For how long replies are timed. Polling meanwhile would slow the guests down.
const SAMPLE_TIME: Duration = Duration::from_secs(15);

/// Checkpoints follow each other without a break only while output waits, so both cases are timed.
pub(super) fn computation(cluster: &mut Cluster, report: &mut Report) -> Result<()> {
    let command =
        |load: &str, steps: u64| format!("python3 -S {SCRIPTS}/rewrite.py {load} {steps}");
    let rate = guests::rate(cluster, 512, |steps| command("64 silent", steps))?;
    for (load, what) in [
        ("64 silent", "rewrites 64 MB, silent"),
        ("64 printing", "rewrites 64 MB, prints"),
        ("4 printing", "rewrites 4 of 64 MB, prints"),
    ] {
        let command = command(load, (rate * COMPUTATION_S) as u64);
        let (plain, expected) = run_job(cluster, UNPROTECTED, &command)?;
        let (tandem, output) = run_job(cluster, "--tandem", &command)?;
        let last = cluster.json(1, "job show rewrite")?["checkpoint"].take();
        println!("{plain:.1} s unprotected, {tandem:.1} s in tandem; last checkpoint: {last}");
        ensure!(output == expected, "the checkpoints have changed the output");
        ensure!(last["number"].as_u64() > Some(2), "the job has had too few checkpoints");
        let what = format!("{what}: tandem to unprotected");
        report.ratio(&what, &[tandem], &[plain], Bar::AtMost(1.5))?;
    }
    Ok(())
}

/// Returns the job's wall time, and the checksum of its output.
fn run_job(cluster: &Cluster, options: &str, command: &str) -> Result<(f64, String)> {
    let line = format!(
        "cd $(mktemp -d ~/rewrite.XXXX) && \
         clusterctl job wait $(clusterctl run -d --name rewrite {options} -- {command})"
    );
    let seconds = guests::timed(cluster, &line)?.figure;
    Ok((seconds, guests::run(cluster, "clusterctl job logs rewrite | cksum")?))
}

/// The reply time on one connection, and its longest wait in a power cut of the server's node.
pub(super) fn redis(cluster: &mut Cluster, report: &mut Report) -> Result<()> {
    let (redis, plain) = time_replies(cluster, UNPROTECTED)?;
    redis.finish(cluster)?;
    let (redis, tandem) = time_replies(cluster, "--tandem")?;
    let last =
        cluster.json(CLIENT_NODE, &format!("job show {}", redis.server))?["checkpoint"].take();
    println!("{plain:.2} ms unprotected, {tandem:.0} ms in tandem; last checkpoint: {last}");
    report.ratio("Redis reply time: tandem to unprotected", &[tandem], &[plain], Bar::Shown)?;
    cluster.kill(1)?;
    redis.answers(cluster, 3)?;
    let longest = spread(&redis.replies(cluster)?.concat()).max;
    report.value("Redis in tandem: seconds of outage in a power cut", longest / 1000.0, Bar::Shown);
    redis.finish(cluster)
}

/// Starts a server, and returns its median reply time in milliseconds.
fn time_replies(cluster: &Cluster, options: &str) -> Result<(Redis, f64)> {
    let redis = Redis::start(cluster, options, "lasting")?;
    redis.answers(cluster, 3)?;
    let before = redis.replies(cluster)?.concat().len();
    thread::sleep(SAMPLE_TIME);
    let all = redis.replies(cluster)?.concat();
    Ok((redis, median(all.get(before..).context("the client's log was trimmed")?)))
}
