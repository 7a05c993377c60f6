//! Collects the rounds of one side of a comparison, with several figures in each.

use anyhow::{anyhow, Result};

use super::options;
use super::report::{median, Bar, Report};
use super::work::{self, Work};

/// The figures of one side.
pub(super) struct Series<const N: usize> {
    name: String,
    columns: [&'static str; N],
    is_skipped: bool,
    rounds: Vec<[f64; N]>,
    /// What the guests have done in each round.
    pub work: Vec<Work>,
    has_failed: bool,
}

impl<const N: usize> Series<N> {
    /// A side that uses Holon.
    pub(super) fn new(name: &str, columns: [&'static str; N]) -> Self {
        Self {
            name: name.into(),
            columns,
            is_skipped: false,
            rounds: Vec::new(),
            work: Vec::new(),
            has_failed: false,
        }
    }

    /// A side that `--holon-only` skips.
    pub(super) fn peer(name: &str, columns: [&'static str; N]) -> Self {
        Self { is_skipped: options::holon_only(), ..Self::new(name, columns) }
    }

    /// Measures and prints a round, unless an earlier one has failed. The instructions that are
    /// printed include those with which `measure` prepares the round.
    pub(super) fn take(&mut self, measure: impl FnOnce() -> Result<[f64; N]>) {
        if !self.is_skipped && !self.has_failed {
            self.add(work::during(measure));
        }
    }

    /// Records and prints a round that has been measured.
    pub(super) fn add(&mut self, round: Result<([f64; N], Work)>) {
        let title = format!("  round {}  {:16}", self.rounds.len() + 1, self.name);
        match round {
            Ok((figures, work)) => {
                let named = self.columns.iter().zip(figures);
                let parts: Vec<_> = named.map(|(name, it)| format!("{it:9.1} {name}")).collect();
                println!("{title}{}{work}", parts.join(","));
                self.rounds.push(figures);
                self.work.push(work);
            }
            Err(error) => {
                println!("{title}failed: {error:#}");
                self.has_failed = true;
            }
        }
    }

    /// Drops the rounds so far.
    pub(super) fn discard(&mut self) {
        println!("  that round of {} is discarded", self.name);
        (self.rounds, self.work) = Default::default();
    }

    /// Reports the ratio of one column over the rounds that both sides have, and any failure.
    pub(super) fn compare(
        &self,
        report: &mut Report,
        what: &str,
        peer: &Self,
        column: usize,
        bar: Bar,
    ) {
        if let Some(side) = [self, peer].into_iter().find(|side| side.has_failed) {
            let round = side.rounds.len() + 1;
            report.missing(what, &anyhow!("{} failed in round {round}", side.name));
        }
        let count = self.rounds.len().min(peer.rounds.len());
        if count == 0 {
            return;
        }
        let [ours, theirs]: [Vec<f64>; 2] =
            [self, peer].map(|side| side.rounds[..count].iter().map(|it| it[column]).collect());
        let (a, b, unit) = (median(&ours), median(&theirs), self.columns[column]);
        println!("  median   {unit}: {} {a:.1}, {} {b:.1}", self.name, peer.name);
        if let Err(error) = report.ratio(what, &ours, &theirs, bar) {
            report.missing(what, &error);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_ends_a_series_but_keeps_its_rounds() {
        let mut series = Series::new("side", ["s"]);
        series.take(|| Ok([1.0]));
        series.take(|| Err(anyhow!("no connection")));
        series.take(|| Ok([2.0]));
        assert_eq!(series.rounds, [[1.0]]);
    }
}
