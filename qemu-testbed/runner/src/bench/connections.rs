//! What a move costs the clients of a server, compared with CRIU's dump and restore.

use anyhow::{anyhow, Result};

use super::guests::{self, SCRIPTS};
use super::report::{median, Bar, Report};
use crate::support::cluster::Cluster;

const ROUNDS: usize = 3;

/// The columns that `connections.py` prints, with a value for each round.
#[derive(Default)]
struct Rounds {
    downtime_ms: Vec<f64>,
    pause_ms: Vec<f64>,
    rate_before: Vec<f64>,
    rate_after: Vec<f64>,
}

pub(super) fn run(cluster: &mut Cluster, report: &mut Report, counts: &[u32]) -> Result<()> {
    let _pinned = guests::prepare(cluster)?;
    for &count in counts {
        let mut sides = ["criu", "proxy", "address"].map(|name| (name, Rounds::default()));
        for _ in 0..ROUNDS {
            sides
                .iter_mut()
                .try_for_each(|(name, rounds)| measure(cluster, name, count, rounds))?;
        }
        for (name, rounds) in &sides {
            let [downtime, pause] = [&rounds.downtime_ms, &rounds.pause_ms].map(|it| median(it));
            println!("{name:>8} {count:5}: downtime {downtime:.0} ms, longest pause {pause:.0} ms");
        }
        let [(_, criu), proxy, address] = sides;
        for ((name, ours), rate_bar) in [(proxy, Bar::Shown), (address, Bar::AtLeast(0.95))] {
            let what = |figure| format!("{name}, {count} connections: {figure}");
            report.ratio(
                &what("downtime to CRIU's"),
                &ours.downtime_ms,
                &criu.downtime_ms,
                Bar::AtMost(0.1),
            )?;
            report.ratio(
                &what("longest pause to CRIU's"),
                &ours.pause_ms,
                &criu.pause_ms,
                Bar::AtMost(0.1),
            )?;
            report.ratio(
                &what("throughput to before"),
                &ours.rate_after,
                &ours.rate_before,
                rate_bar,
            )?;
        }
    }
    Ok(())
}

fn measure(cluster: &Cluster, side: &str, count: u32, rounds: &mut Rounds) -> Result<()> {
    let line = format!("ulimit -n 4096; python3 -S {SCRIPTS}/connections.py {side} {count}");
    let text = cluster.sh(1, &line)?;
    let values = text.split_whitespace().map(str::parse).collect::<Result<Vec<f64>, _>>()?;
    let [downtime, pause, before, after] =
        values.try_into().map_err(|_| anyhow!("connections.py printed {text:?}"))?;
    rounds.downtime_ms.push(downtime);
    rounds.pause_ms.push(pause);
    rounds.rate_before.push(before);
    rounds.rate_after.push(after);
    Ok(())
}
