//! The wall time of batches of equal CPU-bound tasks.

use anyhow::Result;

use super::peers::{Peers, Submission};
use crate::bench::guests::{self, SCRIPTS, SUM};
use crate::bench::report::{Bar, Report};
use crate::bench::turns::{Side, Turns};
use crate::support::cluster::Cluster;

struct Batch<'a> {
    name: &'a str,
    task: &'a str,
    tasks: usize,
    /// Of the first task. Each further one does one more, so that their outputs differ.
    iterations: usize,
}

impl Batch<'_> {
    fn measure(&self, cluster: &Cluster, sides: &[Side]) -> Turns {
        let peers = Peers::start(cluster, sides);
        let input = format!("seq {} {}", self.iterations, self.iterations + self.tasks - 1);
        Turns::take(cluster, self.name, sides, |side, _| {
            let command = peers.command(side, Submission::Batch, self.task)?;
            guests::timed(cluster, &format!("{input} | {command}"))?.with_lines(self.tasks)
        })
    }
}

/// Tasks that run long enough to be moved.
pub(in crate::bench) fn long(cluster: &mut Cluster, report: &mut Report) -> Result<()> {
    let iterations = (10.0 * guests::sum_rate(cluster)?) as usize;
    let batch = Batch { name: "4 tasks of 10 s", task: SUM, tasks: 4, iterations };
    let turns = batch.measure(cluster, &[Side::Balanced, Side::Parallel, Side::Slurm, Side::Alone]);
    turns.compare(report, Side::Alone, Bar::AtMost(0.6));
    turns.compare_with_schedulers(report, Bar::AtMost(1.05));
    Ok(())
}

/// Tasks that must be placed when they start. Each round is a new job, which has to learn that.
pub(in crate::bench) fn short(cluster: &mut Cluster, report: &mut Report) -> Result<()> {
    let iterations = guests::sum_rate(cluster)? as usize;
    let batch = Batch { name: "100 tasks of 1 s", task: SUM, tasks: 100, iterations };
    let turns = batch.measure(cluster, &[Side::Balanced, Side::Parallel, Side::Slurm]);
    turns.compare_with_schedulers(report, Bar::AtMost(0.8));
    Ok(())
}

/// Short tasks that are shell scripts. A shell asks for its parent's PID when it starts, which is a
/// hard case for placement.
pub(in crate::bench) fn scripts(cluster: &mut Cluster, report: &mut Report) -> Result<()> {
    let task = &format!("sh {SCRIPTS}/sum.sh");
    let iterations = guests::rate(cluster, 10_000, |count| format!("{task} {count}"))? as usize;
    let batch = Batch { name: "16 shell scripts of 1 s", task, tasks: 16, iterations };
    let turns = batch.measure(cluster, &[Side::Balanced, Side::Parallel]);
    turns.compare(report, Side::Parallel, Bar::Shown);
    Ok(())
}
