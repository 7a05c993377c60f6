//! The bookkeeping of one `cargo testbed test`: what still has to run, what has been recorded, and
//! the final summary.

use std::time::{Duration, Instant};

use anyhow::Result;

use super::results::{Record, Results};
use crate::ui;

/// How a run treats the results that earlier runs of the same commit recorded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum History {
    /// Everything runs. Earlier failures are mentioned, but do not fail this run.
    Mention,
    /// Tests that have a result are skipped, and their results count.
    Resume,
    /// Everything runs, and earlier failures count.
    Rerun,
}

/// The verdict on a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Passed,
    Failed,
    /// Nothing failed, but some tests have not run yet.
    Incomplete,
}

/// The results so far.
#[derive(Debug)]
pub(super) struct Tally {
    /// Where results are recorded, if anywhere.
    results: Option<Results>,
    history: History,
    /// What earlier runs recorded about the selected tests.
    earlier: Vec<Record>,
    records: Vec<Record>,
    /// How many of `records` are in the file.
    saved: usize,
    /// No test starts after this.
    deadline: Option<Instant>,
    is_stopped: bool,
    not_run: usize,
}

impl Tally {
    /// Starts a run of the tests in `selected`.
    pub(super) fn new(
        results: Option<Results>,
        history: History,
        selected: &[&str],
        budget: Option<Duration>,
    ) -> Result<Self> {
        let mut earlier = results.as_ref().map_or(Ok(Vec::new()), Results::read)?;
        earlier.retain(|record| selected.contains(&record.name.as_str()));
        if history != History::Resume {
            earlier.retain(|record| !record.failures.is_empty());
        }
        let deadline = budget.map(|budget| Instant::now() + budget);
        let records = Vec::new();
        Ok(Self {
            results,
            history,
            earlier,
            records,
            saved: 0,
            deadline,
            is_stopped: false,
            not_run: 0,
        })
    }

    /// Whether a selected test still has to run with this seed.
    pub(super) fn is_pending(&self, name: &str, seed: Option<u64>) -> bool {
        let is_it = |record: &Record| record.name == name && record.seed == seed;
        self.history != History::Resume || !self.earlier.iter().any(is_it)
    }

    /// Whether another test may start.
    pub(super) fn may_continue(&self) -> bool {
        !self.is_stopped && self.deadline.is_none_or(|deadline| Instant::now() < deadline)
    }

    /// Lets no further test start.
    pub(super) fn stop(&mut self) {
        self.is_stopped = true;
    }

    /// Counts pending tests that this run leaves out.
    pub(super) fn leave_out(&mut self, count: usize) {
        self.not_run += count;
    }

    /// Prints and counts a test that has just finished.
    pub(super) fn note(
        &mut self,
        name: &str,
        seed: Option<u64>,
        started: Instant,
        result: Result<()>,
    ) -> Result<()> {
        self.add(announce(name, seed, started, result))
    }

    /// Counts a result. A failure is recorded at once, a pass at the next [`Self::save`].
    pub(super) fn add(&mut self, record: Record) -> Result<()> {
        let has_failed = !record.failures.is_empty();
        self.records.push(record);
        if has_failed {
            self.save()?;
        }
        Ok(())
    }

    /// Counts and records the results of a cluster that has failed or has been found clean.
    pub(super) fn confirm(&mut self, records: Vec<Record>) -> Result<()> {
        self.records.extend(records);
        self.save()
    }

    /// Records the results so far, unless the source has changed since the run began.
    pub(super) fn save(&mut self) -> Result<()> {
        if self.results.take_if(|results| !results.is_current()).is_some() {
            ui::note("the source changed during this run, so further results are not recorded");
            self.is_stopped |= self.history != History::Mention;
        }
        if let Some(results) = &self.results {
            results.append(&self.records[self.saved..])?;
        }
        self.saved = self.records.len();
        Ok(())
    }

    /// The numbers of passes and failures that count for this run.
    fn totals(&self) -> (usize, usize) {
        let earlier = self.earlier.iter().filter(|_| self.history != History::Mention);
        earlier.chain(&self.records).fold((0, 0), |(passed, failed), record| {
            (passed + record.passed, failed + record.failures.len())
        })
    }

    /// The results of this run, after those from which it has continued.
    pub(super) fn records(&self) -> impl Iterator<Item = &Record> {
        self.earlier.iter().chain(&self.records)
    }

    pub(super) fn verdict(&self) -> Verdict {
        match (self.totals().1, self.not_run) {
            (0, 0) => Verdict::Passed,
            (0, _) => Verdict::Incomplete,
            _ => Verdict::Failed,
        }
    }

    /// Prints durations, failures and, as the last line, the totals.
    pub(super) fn print(&self, total: Duration) {
        println!("\n{:>8}  part", "seconds");
        let mut slowest_first = Vec::from_iter(&self.records);
        slowest_first.sort_by(|a, b| b.seconds.total_cmp(&a.seconds));
        for record in slowest_first {
            println!("{:8.1}  {}", record.seconds, record.name);
        }
        println!("{:8.1}  total, which includes:", total.as_secs_f64());
        for (name, took) in ui::steps() {
            println!("{:8.1}    {name}", took.as_secs_f64());
        }
        for (label, records) in [("failed earlier", &self.earlier), ("failed", &self.records)] {
            for record in records {
                let seed = record.seed.map(|seed| format!(" (seed {seed})")).unwrap_or_default();
                for failure in &record.failures {
                    let summary = failure.lines().next().unwrap_or_default();
                    println!("{label}: {}{seed}: {summary:.200}", record.name);
                }
            }
        }
        let skips = Vec::from_iter(self.records.iter().flat_map(|record| &record.skips));
        skips.iter().for_each(|skip| println!("skipped: {skip}"));
        if let Some(results) = &self.results {
            println!("results of this commit: {}", results.path.display());
        }
        if self.history == History::Resume && !self.earlier.is_empty() {
            println!("the totals include {} results of earlier runs", self.earlier.len());
        }
        if self.not_run > 0 {
            let advice = match self.history {
                History::Resume => "; run the same command again to continue",
                History::Mention | History::Rerun => "",
            };
            println!("{} not run{advice}", self.not_run);
        }
        let (passed, failed) = self.totals();
        match skips.len() {
            0 => println!("{passed} passed, {failed} failed"),
            skipped => println!("{passed} passed, {failed} failed, {skipped} skipped"),
        }
    }
}

/// Prints the result of a test that has just finished.
pub(super) fn announce(
    name: &str,
    seed: Option<u64>,
    started: Instant,
    result: Result<()>,
) -> Record {
    let seconds = started.elapsed().as_secs_f64();
    let failures = Vec::from_iter(result.err().map(|error| format!("{error:#}")));
    match failures.first() {
        None => println!("test {name} ... ok ({seconds:.1} s)"),
        Some(error) => println!("test {name} ... FAILED ({seconds:.1} s)\n{error}"),
    }
    let passed = usize::from(failures.is_empty());
    Record { name: name.to_owned(), seed, passed, failures, skips: Vec::new(), seconds }
}

#[cfg(test)]
mod tests {
    use anyhow::anyhow;
    use tempfile::TempDir;

    use super::*;
    use crate::image::Kernel;
    use crate::test::results::tests::commit;

    fn checkout() -> TempDir {
        let dir = tempfile::tempdir().expect("a directory");
        commit(&dir, "one");
        dir
    }

    fn start(dir: &TempDir, history: History, selected: &[&str]) -> Tally {
        let results = Results::new(&dir.path().join("repo"), dir.path(), Kernel::Stock);
        Tally::new(Some(results.expect("opened")), history, selected, None).expect("read")
    }

    fn note(tally: &mut Tally, name: &str, passes: bool) {
        let result = if passes { Ok(()) } else { Err(anyhow!("wrong")) };
        tally.note(name, Some(1), Instant::now(), result).expect("noted");
    }

    #[test]
    fn a_run_continues_where_the_last_one_stopped() {
        let dir = checkout();
        let mut first = start(&dir, History::Resume, &["a", "b"]);
        note(&mut first, "a", true);
        first.save().expect("saved");
        first.leave_out(1);
        assert_eq!(first.verdict(), Verdict::Incomplete);

        let mut second = start(&dir, History::Resume, &["a", "b"]);
        assert!(!second.is_pending("a", Some(1)));
        assert!(second.is_pending("a", Some(2)) && second.is_pending("b", Some(1)));
        note(&mut second, "b", true);
        assert_eq!((second.totals(), second.verdict()), ((2, 0), Verdict::Passed));
        assert!(start(&dir, History::Mention, &["a"]).is_pending("a", Some(1)));
    }

    #[test]
    fn a_later_pass_does_not_erase_a_failure() {
        let dir = checkout();
        note(&mut start(&dir, History::Resume, &["a"]), "a", false);
        for (history, verdict) in
            [(History::Mention, Verdict::Passed), (History::Rerun, Verdict::Failed)]
        {
            let mut again = start(&dir, history, &["a"]);
            assert!(again.is_pending("a", Some(1)));
            note(&mut again, "a", true);
            again.save().expect("saved");
            assert_eq!(again.verdict(), verdict);
        }
        assert_eq!(start(&dir, History::Resume, &["a"]).totals(), (2, 1));
        assert_eq!(start(&dir, History::Resume, &["b"]).verdict(), Verdict::Passed);
    }

    #[test]
    fn a_pass_that_was_never_confirmed_runs_again() {
        let dir = checkout();
        note(&mut start(&dir, History::Resume, &["a"]), "a", true);
        assert!(start(&dir, History::Resume, &["a"]).is_pending("a", Some(1)));
    }

    #[test]
    fn nothing_is_recorded_once_the_source_has_changed() {
        let dir = checkout();
        let mut tally = start(&dir, History::Resume, &["a"]);
        let path = tally.results.as_ref().expect("recorded").path.clone();
        note(&mut tally, "a", true);
        commit(&dir, "two");
        tally.save().expect("no error");
        assert!(!path.exists() && !tally.may_continue());
    }

    #[test]
    fn no_test_starts_after_the_budget_is_spent() {
        let with = |budget| Tally::new(None, History::Mention, &[], budget).expect("started");
        assert!(with(None).may_continue());
        assert!(!with(Some(Duration::ZERO)).may_continue());
    }
}
