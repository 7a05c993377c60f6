//! What a move costs the clients of a server, compared with CRIU's dump and restore.

use anyhow::{anyhow, Result};

use super::guests::{self, SCRIPTS};
use super::report::{median, Bar, Report};
use crate::scenario::cluster::Cluster;

const CONNECTIONS: [u32; 3] = [1, 100, 1000];
const ROUNDS: usize = 3;

/// The columns that `connections.py` prints, with a value for each round.
#[derive(Default)]
struct Rounds {
    downtime_ms: Vec<f64>,
    pause_ms: Vec<f64>,
    rate_before: Vec<f64>,
    rate_after: Vec<f64>,
}

pub(super) fn run(cluster: &mut Cluster, report: &mut Report) -> Result<()> {
    let _pinned = guests::prepare(cluster)?;
    for count in CONNECTIONS {
        let (ours, criu) = (measure(cluster, "holon", count)?, measure(cluster, "criu", count)?);
        let what = format!("downtime with {count} connections: Holon to CRIU");
        report.ratio(&what, &ours.downtime_ms, &criu.downtime_ms, Bar::AtMost(0.1))?;
        let what = format!("longest pause of one of {count} clients: Holon to CRIU");
        report.ratio(&what, &ours.pause_ms, &criu.pause_ms, Bar::AtMost(0.1))?;
        let what = format!("requests per second of one of {count} clients: moved to at home");
        report.ratio(&what, &ours.rate_after, &ours.rate_before, Bar::Shown)?;
    }
    Ok(())
}

fn measure(cluster: &Cluster, tool: &str, count: u32) -> Result<Rounds> {
    let mut rounds = Rounds::default();
    for _ in 0..ROUNDS {
        let line = format!("ulimit -n 4096; python3 -S {SCRIPTS}/connections.py {tool} {count}");
        let text = cluster.sh(1, &line)?;
        let values = text.split_whitespace().map(str::parse).collect::<Result<Vec<f64>, _>>()?;
        let [downtime, pause, before, after] =
            values.try_into().map_err(|_| anyhow!("connections.py printed {text:?}"))?;
        rounds.downtime_ms.push(downtime);
        rounds.pause_ms.push(pause);
        rounds.rate_before.push(before);
        rounds.rate_after.push(after);
    }
    println!(
        "{tool:>6} {count:5} connections: downtime {:.0} ms, longest pause {:.0} ms",
        median(&rounds.downtime_ms),
        median(&rounds.pause_ms)
    );
    Ok(rounds)
}
