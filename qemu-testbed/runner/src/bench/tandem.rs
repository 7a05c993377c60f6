//! What `--tandem` costs a computation and a server.

use std::thread;
use std::time::Duration;

use anyhow::{ensure, Context, Result};

use super::guests::{self, SCRIPTS};
use super::report::{median, spread, Bar, Report};
use super::turns::Measured;
use super::{options, profile, work};
use crate::support::balancer;
use crate::support::cluster::Cluster;
use crate::support::redis::{Redis, CLIENT_NODE};

const UNPROTECTED: &str = "--portable --no-balance";
const PROGRAM: &str = "/usr/local/share/rewrite.py";
/// Expands to the number of the job that [`run_job`] has started last.
const LAST_JOB: &str = "$(cat /var/tmp/rewrite.job)";
/// How long the computation takes without checkpoints.
const COMPUTATION_S: f64 = 30.0;
/// How long a takeover waits for the old home to stop the job, at timescale 1.
const LEASE_S: f64 = 5.0;
/// For how long replies are timed. Polling meanwhile would slow the guests down.
const SAMPLE_TIME: Duration = Duration::from_secs(15);

/// Checkpoints follow each other without a break only while output waits, so both cases are timed.
pub(super) fn computation(cluster: &mut Cluster, report: &mut Report) -> Result<()> {
    // A portable job has its own `/var/tmp`, so it cannot see the scripts.
    let command = |load: &str, steps: u64| format!("python3 -S {PROGRAM} {load} {steps}");
    cluster.sh(1, &format!("install -D {SCRIPTS}/rewrite.py {PROGRAM}"))?;
    let rate = guests::rate(cluster, 512, |steps| command("64 silent", steps))?;
    for (load, what) in [
        ("64 silent", "rewrites 64 MB, silent"),
        ("64 printing", "rewrites 64 MB, prints"),
        ("4 printing", "rewrites 4 of 64 MB, prints"),
    ] {
        let command = command(load, (rate * COMPUTATION_S) as u64);
        let (plain, expected) = run_job(cluster, UNPROTECTED, &command)?;
        let (tandem, output) =
            profile::during(cluster, what, || run_job(cluster, "--tandem", &command))?;
        let last = cluster.json(1, &format!("job show {LAST_JOB}"))?["checkpoint"].take();
        println!("{:.1} s unprotected{}", plain.figure, plain.work);
        println!("{:.1} s in tandem; last checkpoint: {last}{}", tandem.figure, tandem.work);
        ensure!(output == expected, "the checkpoints have changed the output");
        let count = last["number"].as_u64().unwrap_or(0);
        // Otherwise a job whose checkpoints fail would get a good ratio.
        ensure!(count >= 2, "the job has had too few checkpoints");
        let what = format!("{what} ({count} checkpoints): tandem to unprotected");
        report.ratio(&what, &[tandem.figure], &[plain.figure], Bar::AtMost(1.5))?;
        work::compare(report, &what, [&[tandem.work], &[plain.work]], [Bar::Shown; 2]);
    }
    print_journal(cluster, 1)
}

/// Returns the job's wall time, and the checksum of its output.
fn run_job(cluster: &Cluster, options: &str, command: &str) -> Result<(Measured, String)> {
    let line = format!(
        "cd $(mktemp -d ~/rewrite.XXXX) && \
         job=$(clusterctl run -d {options} -- {command}) && \
         echo $job >/var/tmp/rewrite.job && clusterctl job wait $job"
    );
    let timed = guests::timed(cluster, &line)?;
    Ok((timed, guests::run(cluster, &format!("clusterctl job logs {LAST_JOB} | cksum"))?))
}

/// The reply time on one connection, and its longest wait in a power cut of the server's node.
pub(super) fn redis(cluster: &mut Cluster, report: &mut Report) -> Result<()> {
    let (redis, plain) = time_replies(cluster, UNPROTECTED)?;
    redis.finish(cluster)?;
    let (redis, tandem) = time_replies(cluster, "--tandem")?;
    let last =
        cluster.json(CLIENT_NODE, &format!("job show {}", redis.server))?["checkpoint"].take();
    println!("{plain:.2} ms unprotected, {tandem:.0} ms in tandem; last checkpoint: {last}");
    report.ratio(
        "Redis reply time: tandem to unprotected",
        &[tandem],
        &[plain],
        Bar::AtMost(60.0),
    )?;
    if options::profile() {
        profile::during(cluster, "Redis in tandem", || {
            thread::sleep(SAMPLE_TIME);
            Ok(())
        })?;
        print_journal(cluster, 1)?;
    }
    let lease_s = LEASE_S * balancer::timescale(cluster)?;
    let before = redis.replies(cluster)?.concat().len();
    cluster.sh(CLIENT_NODE, "logger -t holond the power cut follows")?;
    cluster.kill(1)?;
    // Polling would slow the takeover down.
    thread::sleep(2 * SAMPLE_TIME);
    redis.answers(cluster, 3)?;
    // The steps of the takeover account for the outage.
    for node in [2, 3] {
        println!("{}", cluster.sh(node, "journalctl -t holond -o short-precise -n 12")?);
    }
    let all = redis.replies(cluster)?.concat();
    let longest = spread(all.get(before..).context("the client's log was trimmed")?).max;
    println!("The client has waited for {:.1} s.", longest / 1000.0);
    let what = "Redis in tandem: outage in a power cut to the lease";
    report.ratio(what, &[longest / 1000.0], &[lease_s], Bar::AtMost(1.6))?;
    redis.finish(cluster)
}

/// With `--profile`, shows when the daemon has done what.
fn print_journal(cluster: &Cluster, node: usize) -> Result<()> {
    if options::profile() {
        println!("{}", cluster.sh(node, "journalctl -t holond -o short-precise -n 60")?);
    }
    Ok(())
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
