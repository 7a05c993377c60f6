//! What balancing costs for loads that cannot gain from another node. The file-bound and the
//! socket-bound task run twice at once, so that node1 is overloaded and a move is tempting.

use anyhow::Result;

use crate::bench::guests::{self, SCRIPTS};
use crate::bench::report::{Bar, Report};
use crate::bench::turns::{Side, Turns};
use crate::process::quote;
use crate::support::cluster::{eventually, Cluster, SOON};

/// About how long each of two tasks takes by itself.
const TASK_SECONDS: f64 = 3.0;
const REDIS_PORT: u16 = 7412;

/// Prepares a load, and returns its shell line.
type Load = fn(&Cluster) -> Result<String>;

/// Compares each load in a balanced job with the same in a job that is not balanced.
pub(in crate::bench) fn run(cluster: &mut Cluster, report: &mut Report) -> Result<()> {
    let loads: [(&str, Load); 2] =
        [("2 file-bound tasks", file_bound), ("2 socket-bound tasks", socket_bound)];
    for (name, load) in loads {
        match load(cluster) {
            Ok(line) => {
                let sides = [Side::Balanced, Side::Unbalanced];
                let turns = Turns::take(cluster, name, &sides, |side, round| {
                    // A command that is repeated would profit from the last round's measurements.
                    let line = format!("{line} # {round}");
                    guests::timed(cluster, &format!("{} sh -c {}", side.job(), quote(&line)))
                });
                turns.compare(report, Side::Unbalanced, Bar::AtMost(1.1));
            }
            Err(error) => report.missing(name, &error),
        }
    }
    cluster.capture(1, &format!("redis-cli -p {REDIS_PORT} shutdown nosave")).map(drop)
}

fn file_bound(cluster: &Cluster) -> Result<String> {
    twice(cluster, &format!("sh {SCRIPTS}/files.sh"), 2000)
}

fn socket_bound(cluster: &Cluster) -> Result<String> {
    let server = format!("redis-server --bind 127.0.0.1 --port {REDIS_PORT} --save ''");
    cluster.sh(1, &format!("{server} --daemonize yes"))?;
    eventually("redis-server to start", SOON, || {
        let ping = cluster.capture(1, &format!("redis-cli -p {REDIS_PORT} ping"))?;
        Ok(ping.status.success().then_some(()))
    })?;
    twice(cluster, &format!("python3 -S {SCRIPTS}/client.py {REDIS_PORT}"), 300)
}

/// A line that runs a task twice at once. The task's argument is its amount of work.
fn twice(cluster: &Cluster, task: &str, trial: u64) -> Result<String> {
    let units = TASK_SECONDS * guests::rate(cluster, trial, |units| format!("{task} {units}"))?;
    Ok(format!("echo {units:.0} {units:.0} | xargs -P 2 -n 1 {task}"))
}
