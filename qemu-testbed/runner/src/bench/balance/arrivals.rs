//! The mean slowdown of tasks with heavy-tailed lifetimes that arrive at one node. A task's
//! slowdown is the time from its arrival to its result, divided by its time on an idle node.

use anyhow::{Context, Result};
use holon_simkit::Rng;

use super::peers::{Peers, Submission};
use crate::bench::guests::{self, SCRIPTS, SUM};
use crate::bench::report::{Bar, Report};
use crate::bench::turns::{Measured, Side, Turns};
use crate::process::quote;
use crate::support::cluster::Cluster;

const TASKS: usize = 16;
/// The bounds of the lifetimes in seconds. They have a Pareto distribution with the exponent 1.
const SHORTEST: f64 = 0.5;
const LONGEST: f64 = 20.0;
/// The CPUs that the tasks need on average: 70 % of the two nodes.
const LOAD: f64 = 1.4;

#[derive(Clone, Copy, Debug, PartialEq)]
struct Task {
    /// Seconds since the start.
    arrival: f64,
    /// Seconds of CPU time.
    lifetime: f64,
}

/// The tasks in the order of their arrival. So few random lifetimes would often miss the tail, so
/// they are evenly spaced quantiles. Each arrives at an independent random time, as in a Poisson
/// process with a known number of arrivals.
fn schedule(seed: u64) -> Vec<Task> {
    let quantile = |index| (index as f64 + 0.5) / TASKS as f64;
    let lifetimes =
        (0..TASKS).map(|it| SHORTEST / (1.0 - quantile(it) * (1.0 - SHORTEST / LONGEST)));
    let span = lifetimes.clone().sum::<f64>() / LOAD;
    let mut rng = Rng::new(seed);
    let mut tasks: Vec<_> =
        lifetimes.map(|lifetime| Task { arrival: span * rng.unit(), lifetime }).collect();
    tasks.sort_by(|a, b| a.arrival.total_cmp(&b.arrival));
    tasks
}

/// The mean slowdown, from the output of `arrivals.py` and a task's iterations per second.
fn mean_slowdown(output: &str, rate: f64) -> Option<Measured> {
    let (mut sum, mut results) = (0.0, Vec::new());
    for line in output.lines() {
        let (seconds, result) = line.split_once(' ')?;
        let iterations: f64 = result.split_once(' ')?.0.parse().ok()?;
        sum += seconds.parse::<f64>().ok()? * rate / iterations;
        results.push(result);
    }
    Some(Measured::new(sum / results.len() as f64, results))
}

/// Each round has a schedule of its own, which is the same for all sides.
pub(in crate::bench) fn run(cluster: &mut Cluster, report: &mut Report) -> Result<()> {
    let rate = guests::sum_rate(cluster)?;
    let sides = [Side::Balanced, Side::Parallel, Side::Slurm];
    let peers = Peers::start(cluster, &sides);
    let turns = Turns::take(cluster, "arrivals, mean slowdown", &sides, |side, round| {
        let command = quote(&peers.command(side, Submission::Arrivals, SUM)?);
        let tasks = schedule(cluster.seed() + round as u64).into_iter();
        let words: Vec<_> =
            tasks.map(|it| format!("{:.3}:{:.0}", it.arrival, it.lifetime * rate)).collect();
        let line = format!("python3 -S {SCRIPTS}/arrivals.py {command} {}", words.join(" "));
        let output = guests::run(cluster, &line)?;
        let measured = mean_slowdown(&output, rate);
        measured.with_context(|| format!("cannot parse the results: {output}"))?.with_lines(TASKS)
    });
    turns.compare_with_schedulers(report, Bar::AtMost(0.7));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_schedule_depends_on_its_seed_and_has_a_tail() {
        let tasks = schedule(1);
        assert_eq!(tasks, schedule(1));
        assert_ne!(tasks, schedule(2));
        assert!(tasks.windows(2).all(|pair| pair[0].arrival <= pair[1].arrival));
        let work: f64 = tasks.iter().map(|it| it.lifetime).sum();
        assert!(tasks.iter().any(|it| it.lifetime > work / 4.0));
    }

    #[test]
    fn each_task_is_measured_against_its_own_lifetime() {
        let measured = mean_slowdown("3.000 100 297\n2.000 200 598\n", 100.0);
        assert_eq!(measured, Some(Measured::new(2.0, ["100 297", "200 598"])));
    }
}
