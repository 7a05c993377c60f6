//! Lets the sides of a comparison take turns, and reports their ratios.

use anyhow::{anyhow, ensure, Context, Result};

use super::report::{median, Bar, Report};
use super::work::{self, Work};
use super::{options, profile};
use crate::support::cluster::Cluster;

/// Only the fastest scheduler counts for a target. One that is slower than that by this factor in
/// the first round is not run again.
const FAR_BEHIND: f64 = 1.5;

/// A way to run a load.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Side {
    /// In a balanced job.
    Balanced,
    /// In a job that is not balanced.
    Unbalanced,
    /// In a job with the default settings, which places the listed programs.
    Job,
    /// The same, with the number of CPUs given by hand.
    Explicit,
    /// On node1, outside of any job.
    Alone,
    /// The same, with swap on a network block device.
    Nbd,
    /// Half on each node, outside of any job. No scheduler can do much better on this host.
    Halves,
    /// By GNU parallel, over ssh.
    Parallel,
    /// By Slurm.
    Slurm,
    /// By Slurm, which is told that each task needs as much memory as the largest.
    SlurmLargest,
    /// By distcc, which preprocesses on node1.
    Distcc,
    /// By distcc in pump mode, which preprocesses where it compiles.
    Pump,
    /// By icecream.
    Icecream,
}

impl Side {
    fn name(self) -> &'static str {
        match self {
            Self::Balanced => "balanced",
            Self::Unbalanced => "balancing off",
            Self::Job => "Holon",
            Self::Explicit => "explicit -j2",
            Self::Alone => "one node",
            Self::Halves => "split by hand",
            Self::Nbd => "NBD swap",
            Self::Parallel => "GNU parallel",
            Self::Slurm => "Slurm",
            Self::SlurmLargest => "Slurm largest",
            Self::Distcc => "distcc",
            Self::Pump => "distcc pump",
            Self::Icecream => "icecream",
        }
    }

    /// Whether it is another tool that distributes work among the nodes.
    fn is_scheduler(self) -> bool {
        matches!(self, Self::Parallel | Self::Slurm | Self::Distcc | Self::Pump | Self::Icecream)
    }

    /// Whether it is the side that the others are compared with. A comparison has one of these.
    fn is_ours(self) -> bool {
        matches!(self, Self::Balanced | Self::Job)
    }

    /// What precedes a command to run it in this side's job, if it has one.
    pub(super) fn job(self) -> &'static str {
        match self {
            Self::Balanced => "clusterctl run --balance --",
            Self::Unbalanced => "clusterctl run --no-balance --",
            Self::Job | Self::Explicit => "clusterctl run --",
            _ => "",
        }
    }
}

/// The result of one run.
#[derive(Debug, PartialEq)]
pub(super) struct Measured {
    /// A time or a slowdown; less is better.
    pub figure: f64,
    /// The lines that the load printed. They are sorted, because tasks finish in any order.
    output: Vec<String>,
    /// Text that is printed after the figure, to explain it.
    pub detail: String,
    pub work: Work,
}

impl Measured {
    pub(super) fn new<'a>(figure: f64, lines: impl IntoIterator<Item = &'a str>) -> Self {
        let mut output: Vec<_> = lines.into_iter().map(String::from).collect();
        output.sort();
        Self { figure, output, detail: String::new(), work: Work::default() }
    }

    /// The result of two runs that began at the same time.
    pub(super) fn beside(&self, other: &Self) -> Self {
        let lines = self.output.iter().chain(&other.output).map(String::as_str);
        Self::new(self.figure.max(other.figure), lines)
    }

    /// Fails unless the load printed this many lines.
    pub(super) fn with_lines(self, count: usize) -> Result<Self> {
        ensure!(self.output.len() == count, "expected {count} lines, but got {:?}", self.output);
        Ok(self)
    }
}

/// The figures of each side for one load, round by round, or why a side has none.
pub(super) struct Turns {
    load: String,
    sides: Vec<(Side, Result<Vec<f64>>)>,
    /// Of each run that has a figure.
    work: Vec<(Side, Work)>,
}

impl Turns {
    /// Measures each side in each round. A side that fails, or prints something else than the first
    /// one of its round, is not run again. The round that is printed as 0 does not count.
    pub(super) fn take(
        cluster: &Cluster,
        load: &str,
        sides: &[Side],
        measure: impl FnMut(Side, usize) -> Result<Measured>,
    ) -> Self {
        Self::take_rounds(cluster, load, sides, options::rounds(), measure)
    }

    /// Like [`Self::take`], with another number of rounds.
    pub(super) fn take_rounds(
        cluster: &Cluster,
        load: &str,
        sides: &[Side],
        rounds: usize,
        mut measure: impl FnMut(Side, usize) -> Result<Measured>,
    ) -> Self {
        println!("\n{load}");
        let mut turns = Self::new(load, sides);
        turns.sides.retain(|(side, _)| side.is_ours() || !options::holon_only());
        let discarded = options::discarded(rounds);
        for round in 0..discarded + rounds {
            let number = round + 1 - discarded;
            turns.round(number, |side| {
                let since = side.is_ours().then(|| last_event(cluster));
                let (mut measured, work) = work::during(|| match side.is_ours() {
                    true => profile::during(cluster, load, || measure(side, round)),
                    false => measure(side, round),
                })?;
                if measured.work.0.is_empty() {
                    measured.work = work;
                }
                let moves = since.map(|since| moves(cluster, &since)).unwrap_or_default();
                let (Measured { figure, detail, work, .. }, name) = (&measured, side.name());
                println!("  round {number}  {name:14}{figure:8.2}{moves}{detail}{work}");
                Ok(measured)
            });
            if number == 0 {
                turns.discard();
            }
        }
        for (side, figures) in &turns.sides {
            if let Ok(figures) = figures {
                println!("  median   {:14}{:8.2}", side.name(), median(figures));
            }
        }
        turns
    }

    fn new(load: &str, sides: &[Side]) -> Self {
        let sides = sides.iter().map(|side| (*side, Ok(Vec::new()))).collect();
        Self { load: load.to_owned(), sides, work: Vec::new() }
    }

    /// Drops the figures so far. A side that has failed is still not run again.
    fn discard(&mut self) {
        self.sides.iter_mut().flat_map(|it| &mut it.1).for_each(Vec::clear);
        self.work.clear();
    }

    fn round(&mut self, number: usize, mut measure: impl FnMut(Side) -> Result<Measured>) {
        let best = self.schedulers().filter_map(|(_, all)| all.first().copied()).reduce(f64::min);
        let mut first: Option<(Side, Vec<String>)> = None;
        for (side, result) in &mut self.sides {
            let Ok(figures) = result else { continue };
            let is_behind =
                figures.first().zip(best).is_some_and(|(own, best)| *own > best * FAR_BEHIND);
            if side.is_scheduler() && is_behind {
                continue;
            }
            let checked = measure(*side).and_then(|Measured { figure, output, work, .. }| {
                let (other, expected) = first.get_or_insert_with(|| (*side, output.clone()));
                let other = other.name();
                ensure!(output == *expected, "it printed {output:?}, but {other} {expected:?}");
                self.work.push((*side, work));
                Ok(figure)
            });
            match checked {
                Ok(figure) => figures.push(figure),
                Err(error) => {
                    println!("  round {number}  {:14}failed: {error:#}", side.name());
                    *result = Err(error);
                }
            }
        }
    }

    /// The schedulers that have not failed.
    fn schedulers(&self) -> impl Iterator<Item = (Side, &[f64])> {
        let all = self.sides.iter().filter(|(side, _)| side.is_scheduler());
        all.filter_map(|(side, figures)| Some((*side, figures.as_deref().ok()?)))
    }

    /// The best of the schedulers that have run all rounds.
    fn best_scheduler(&self) -> Option<Side> {
        let complete = self.schedulers().filter(|(_, figures)| figures.len() == options::rounds());
        complete.min_by(|a, b| median(a.1).total_cmp(&median(b.1))).map(|(side, _)| side)
    }

    fn figures(&self, side: Side) -> Result<&[f64]> {
        let (_, figures) = self.sides.iter().find(|it| it.0 == side).context("it was not run")?;
        figures.as_deref().map_err(|error| anyhow!("{}: {error:#}", side.name()))
    }

    /// Reports the ratio of our side to another one, or that it is missing.
    pub(super) fn compare(&self, report: &mut Report, other: Side, bar: Bar) {
        self.compare_with_work(report, other, bar, [Bar::Shown; 2]);
    }

    /// Like [`Self::compare`], with targets for the instructions of the busiest node and of all.
    pub(super) fn compare_with_work(
        &self,
        report: &mut Report,
        other: Side,
        bar: Bar,
        work_bars: [Bar; 2],
    ) {
        let what = format!("{}: to {}", self.load, other.name());
        let ours = self.sides.iter().map(|it| it.0).find(|side| side.is_ours());
        let ours = ours.context("Holon was not run").and_then(|side| self.figures(side));
        if options::holon_only() && ours.is_ok() {
            return;
        }
        let added = ours.and_then(|ours| match self.figures(other)? {
            [only] => report.ratio(&format!("{what}, one round"), &ours[..1], &[*only], bar),
            theirs => report.ratio(&what, ours, theirs, bar),
        });
        if let Err(error) = added {
            return report.missing(&what, &error);
        }
        let of = |wanted: &dyn Fn(Side) -> bool| -> Vec<_> {
            self.work.iter().filter(|it| wanted(it.0)).map(|it| it.1.clone()).collect()
        };
        let (ours, theirs) = (of(&Side::is_ours), of(&|side| side == other));
        work::compare(report, &what, [&ours, &theirs], work_bars);
    }

    /// Reports the ratios to all schedulers. The target applies to the best one.
    pub(super) fn compare_with_schedulers(&self, report: &mut Report, bar: Bar) {
        for side in self.sides.iter().map(|it| it.0).filter(|side| side.is_scheduler()) {
            let is_best = self.best_scheduler() == Some(side);
            self.compare(report, side, if is_best { bar } else { Bar::Shown });
        }
    }
}

/// The time of the newest event, or an empty string.
fn last_event(cluster: &Cluster) -> String {
    cluster.events(1).unwrap_or_default().into_iter().map(|it| it.time).max().unwrap_or_default()
}

/// Describes what Holon has done since then, with the first reason for each kind of event.
fn moves(cluster: &Cluster, since: &str) -> String {
    let Ok(mut events) = cluster.events(1) else { return "  (cannot list the events)".into() };
    events.retain(|it| *it.time > *since);
    let describe = |kind| {
        let all = events.iter().filter(|it| it.kind == kind);
        let first = all.clone().find_map(|it| it.reason.as_ref()).map(|it| format!(" [{it}]"));
        format!("{kind} {}{}", all.count(), first.unwrap_or_default())
    };
    let counts = ["balanced", "placed", "needs-home", "migrate-failed"].map(describe);
    format!("  (events: {})", counts.join(", "))
}

#[cfg(test)]
mod tests {
    use anyhow::bail;

    use super::*;

    const ROUNDS: usize = options::ROUNDS as usize;

    fn play(measure: impl Fn(Side) -> Result<Measured>) -> Turns {
        let mut turns = Turns::new("load", &[Side::Balanced, Side::Parallel, Side::Slurm]);
        (0..ROUNDS).for_each(|round| turns.round(round, &measure));
        turns
    }

    #[test]
    fn a_scheduler_that_is_far_behind_runs_once() {
        let turns =
            play(|side| Ok(Measured::new(if side == Side::Slurm { 1.0 } else { 2.0 }, ["a"])));
        assert_eq!(turns.figures(Side::Balanced).expect("figures"), [2.0; ROUNDS]);
        assert_eq!(turns.figures(Side::Parallel).expect("figures"), [2.0]);
        assert_eq!(turns.best_scheduler(), Some(Side::Slurm));
    }

    #[test]
    fn a_discarded_round_leaves_no_figure() {
        let mut turns = play(|_| Ok(Measured::new(9.0, ["a"])));
        turns.discard();
        turns.round(1, |_| Ok(Measured::new(1.0, ["a"])));
        assert_eq!(turns.figures(Side::Balanced).expect("figures"), [1.0]);
        assert_eq!(turns.work.len(), turns.sides.len());
    }

    #[test]
    fn a_failure_or_another_output_costs_only_that_side() {
        let turns = play(|side| match side {
            Side::Parallel => bail!("no connection"),
            Side::Slurm => Ok(Measured::new(1.0, ["b"])),
            _ => Ok(Measured::new(1.0, ["a"])),
        });
        assert_eq!(turns.figures(Side::Balanced).expect("figures"), [1.0; ROUNDS]);
        assert!(turns.figures(Side::Parallel).is_err() && turns.figures(Side::Slurm).is_err());
        assert_eq!(turns.best_scheduler(), None);
    }
}
