//! Prepares the guests, and times commands in them.

use std::thread;
use std::time::Duration;

use anyhow::{ensure, Context, Result};

use super::turns::Measured;
use super::work;
use crate::image::extras;
use crate::instance::control::Encryption;
use crate::instance::cores::Pinned;
use crate::place;
use crate::support::cluster::{as_user, Cluster};

/// Where the guests have the files of `qemu-testbed/scenario/bench`.
pub(super) const SCRIPTS: &str = "/var/tmp/bench";
/// The CPU-bound task. Its argument is a number of iterations.
pub(super) const SUM: &str = "awk -f /var/tmp/bench/sum.awk";
/// A run that takes longer has hung.
const RUN_MAX: Duration = Duration::from_secs(400);
/// A trial run of this many seconds is not dominated by the start of its programs.
const TRIAL_MIN: f64 = 2.0;

/// Copies the scripts to new guests, and touches their memory.
pub(super) fn set_up(cluster: &Cluster) -> Result<()> {
    for node in 1..=cluster.len() {
        cluster.push(node, &place::repo().join("qemu-testbed/scenario/bench"), SCRIPTS)?;
    }
    on_all(cluster, |node| format!("sh {SCRIPTS}/set-up.sh {node} && chmod -R a+rX {SCRIPTS}"))
        .map(drop)
}

/// A node's address on the link that Holon uses, which only root can reach with WireGuard.
pub(super) fn address(cluster: &Cluster, node: usize) -> String {
    format!("{}.{node}", net(cluster))
}

fn net(cluster: &Cluster) -> &'static str {
    match cluster.encryption() {
        Encryption::Plain => "10.77.0",
        Encryption::Wireguard => "10.213.77",
    }
}

/// Runs a shell line as root on all nodes at the same time, and returns their output.
pub(super) fn on_all(cluster: &Cluster, line: impl Fn(usize) -> String) -> Result<Vec<String>> {
    thread::scope(|scope| {
        let lines = (1..=cluster.len()).map(|node| (node, line(node)));
        let threads: Vec<_> =
            lines.map(|(node, line)| scope.spawn(move || cluster.sh(node, &line))).collect();
        threads.into_iter().map(|it| it.join().ok().context("a thread panicked")?).collect()
    })
}

/// Runs a shell line as root, and returns the number that it prints.
pub(super) fn number(cluster: &Cluster, node: usize, line: &str) -> Result<f64> {
    let text = cluster.sh(node, line)?;
    text.parse().with_context(|| format!("`{line}` printed {text:?}"))
}

/// Kills a job if it still runs, and waits for its end.
pub(super) fn end_job(cluster: &Cluster, job: u32) -> Result<()> {
    let wait = format!("timeout 60 clusterctl job wait {job}; test $? != 124");
    cluster.sh(1, &format!("clusterctl job kill {job} -s KILL; {wait}")).map(drop)
}

/// Pins each guest to a core until the result is dropped.
pub(super) fn pin(cluster: &mut Cluster) -> Result<Pinned> {
    let pinned = Pinned::one_core_per_node(cluster.instance())?;
    println!("Pinned {pinned}.");
    Ok(pinned)
}

/// Unpacks these Debian packages on all guests, unless they have them already.
pub(super) fn install(cluster: &Cluster, packages: &str) -> Result<()> {
    let debs = extras::ensure(packages, None)?;
    let dir = format!("/var/tmp/{}", debs.file_name().unwrap_or_default().to_string_lossy());
    for node in 1..=cluster.len() {
        if !cluster.capture(node, &format!("test -e {dir}/unpacked"))?.status.success() {
            cluster.sh(node, &format!("rm -rf {dir}"))?;
            cluster.push(node, &debs, &dir)?;
            let unpack = format!("sh {SCRIPTS}/peers.sh unpack {dir}");
            cluster.sh(node, &format!("{unpack} && touch {dir}/unpacked && sync"))?;
        }
    }
    Ok(())
}

/// Runs a shell line as the ordinary user on node1, and returns its output.
pub(super) fn run(cluster: &Cluster, line: &str) -> Result<String> {
    run_on(cluster, 1, line)
}

/// Like [`run`], on any node.
pub(super) fn run_on(cluster: &Cluster, node: usize, line: &str) -> Result<String> {
    let output = cluster.capture_within(node, &as_user(line), RUN_MAX)?;
    if !output.status.success() {
        // What is left would compete with the next run.
        for node in 1..=cluster.len() {
            cluster.capture(node, "pkill -KILL -u user")?;
        }
    }
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "`{line}` ended with {}: {errors}", output.status);
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Runs a shell line like [`run`], and measures its wall time in seconds. The guest reads the
/// clock, so that the time excludes the login. The count of instructions includes it.
pub(super) fn timed(cluster: &Cluster, line: &str) -> Result<Measured> {
    counted(|| timed_on(cluster, 1, line))
}

fn counted(load: impl FnOnce() -> Result<Measured>) -> Result<Measured> {
    let (mut measured, work) = work::during(load)?;
    measured.work = work;
    Ok(measured)
}

/// Times one line on node1 and another on node2, which run at the same time.
pub(super) fn timed_on_both(cluster: &Cluster, [first, second]: [String; 2]) -> Result<Measured> {
    counted(|| {
        thread::scope(|scope| {
            let second = scope.spawn(|| timed_on(cluster, 2, &second));
            let first = timed_on(cluster, 1, &first)?;
            Ok(first.beside(&second.join().ok().context("the thread for node2 panicked")??))
        })
    })
}

fn timed_on(cluster: &Cluster, node: usize, line: &str) -> Result<Measured> {
    let line = format!("began=$EPOCHREALTIME && {line} && echo $began $EPOCHREALTIME");
    let output = run_on(cluster, node, &line)?;
    parse_timed(&output).with_context(|| format!("`{line}` printed no times: {output}"))
}

fn parse_timed(output: &str) -> Option<Measured> {
    let mut lines = output.lines();
    let (began, ended) = lines.next_back()?.split_once(' ')?;
    Some(Measured::new(ended.parse::<f64>().ok()? - began.parse::<f64>().ok()?, lines))
}

/// How many units of work node1 does in a second. `line` makes a command that does so many units,
/// and `units` is the first number to try.
pub(super) fn rate(cluster: &Cluster, mut units: u64, line: impl Fn(u64) -> String) -> Result<f64> {
    // The first run fills the caches.
    run(cluster, &line(1))?;
    loop {
        let seconds = timed(cluster, &line(units))?.figure;
        if seconds >= TRIAL_MIN {
            return Ok(units as f64 / seconds);
        }
        units = (units as f64 * (1.5 * TRIAL_MIN / seconds).min(10.0)) as u64;
    }
}

/// How many iterations of [`SUM`] take one second.
pub(super) fn sum_rate(cluster: &Cluster) -> Result<f64> {
    let rate = rate(cluster, 500_000, |iterations| format!("{SUM} {iterations}"))?;
    println!("A task does {rate:.0} iterations per second.");
    Ok(rate)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_line_holds_the_times() {
        let measured = parse_timed("b 2\na 1\n100.25 102.75\n").expect("times");
        assert_eq!(measured, Measured::new(2.5, ["a 1", "b 2"]));
        assert_eq!(parse_timed("b 2\n"), None);
    }
}
