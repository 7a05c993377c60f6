//! The rate at which the memory of a moved process arrives, compared with TCP on the same link.

use anyhow::{Context, Result};
use serde_json::Value;

use super::criu::SPAWN;
use super::guests::{self, SCRIPTS};
use super::report::{Bar, Report};
use super::series::Series;
use super::{options, profile};
use crate::support::cluster::{Cluster, PROGRAMS};

const MIB: u32 = 128;
const OUTPUT: &str = "/root/sweep";
/// The argument of `sweep`, and its description.
const KINDS: [(&str, &str); 3] =
    [("idle", "private, unused"), ("private", "private, read"), ("shared", "shared, read")];

pub(super) fn run(cluster: &mut Cluster, report: &mut Report) -> Result<()> {
    let address = guests::address(cluster, 2);
    let server = cluster.sh(2, &format!("{SPAWN} iperf3 --server --bind {address}"))?;
    let mut theirs = Series::peer("iperf3", ["MB/s"]);
    let mut ours = KINDS.map(|(kind, name)| (kind, name, Series::new(name, ["MB/s"])));
    for _ in 0..options::rounds() {
        for (kind, name, series) in &mut ours {
            series.take(|| Ok([f64::from(MIB << 20) / 1e6 / seconds(cluster, kind, name)?]));
        }
        theirs.take(|| Ok([tcp(cluster, &address)?]));
    }
    for (_, name, series) in &ours {
        series.compare(report, &format!("{name}: rate to iperf3's"), &theirs, 0, Bar::AtLeast(0.6));
    }
    cluster.sh(2, &format!("kill {server}")).map(drop)
}

/// Moves a new process from node1 to node2, and returns how long its memory took.
fn seconds(cluster: &Cluster, kind: &str, label: &str) -> Result<f64> {
    cluster.sh(1, &format!("rm -f {OUTPUT}; mkfifo {OUTPUT}"))?;
    let command = format!("-- sh -c 'exec {PROGRAMS}/sweep {kind} {MIB} 1<>{OUTPUT} <&1 2>&1'");
    let job = cluster.run_as_root(1, &command)?;
    // Builtins of the shell take no CPU time from the transfer.
    let read = format!("read -r -t 120 line <>{OUTPUT}");
    let result = cluster.sh(1, &format!("{read} && pgrep -nx sweep")).and_then(|pid| {
        let migrate = format!("clusterctl migrate {job} --to node2");
        let finish = format!("kill -USR1 {pid} && {read} && echo $line");
        let timed = |node, line: String| {
            profile::during(cluster, label, || guests::number(cluster, node, &line))
        };
        if kind != "idle" {
            return timed(1, format!("{migrate} >/dev/null && {finish}"));
        }
        let seconds = timed(2, format!("python3 -S {SCRIPTS}/fetched.py {} {migrate}", MIB << 8))?;
        guests::number(cluster, 1, &finish).map(|_| seconds)
    });
    guests::end_job(cluster, job).and(result)
}

/// Megabytes per second from node1 to the address.
fn tcp(cluster: &Cluster, address: &str) -> Result<f64> {
    let text = cluster.sh(1, &format!("iperf3 --client {address} --time 4 --json"))?;
    let result: Value = serde_json::from_str(&text)?;
    let bits = result["end"]["sum_received"]["bits_per_second"].as_f64();
    Ok(bits.with_context(|| format!("iperf3 printed {text}"))? / 8e6)
}
