//! `cargo testbed report`: tells whether the recorded results are enough for a release.
//!
//! The tests of a release take many hours, and a fix repeats only those that it can affect. For
//! each test, the latest commit since the candidate that has a result therefore decides.

use std::collections::BTreeSet;
use std::process::ExitCode;
use std::time::Instant;

use anyhow::Result;

use super::results::{self, Past, Record, Results};
use super::select::{self, LOCKDEP};
use super::{guests, repetitions, saved, DEMO, INCOMPLETE};
use crate::image::Kernel;
use crate::{cli, place, ui};

/// Tests that a release needs.
struct Part {
    title: &'static str,
    kernel: Kernel,
    names: Vec<&'static str>,
}

fn parts(seed: u64) -> Vec<Part> {
    let stock = |title, names| Part { title, kernel: Kernel::Stock, names };
    let lockdep = |title, kernel| Part { title, kernel, names: LOCKDEP.to_vec() };
    let mut full_set = select::full_set();
    full_set.retain(|name| repetitions::is_chosen(name, seed));
    let is_upgrade = |name: &&str| name.starts_with("upgrade-") && !name.contains("-record-");
    vec![
        stock("host checks", super::checks::NAMES.to_vec()),
        stock("full set", full_set),
        stock("demo", vec![DEMO]),
        stock("install", vec!["install"]),
        stock("upgrades", guests::names().filter(is_upgrade).collect()),
        stock("soak", vec!["soak"]),
        lockdep("lockdep, 6.18", Kernel::Linux6_18),
        lockdep("lockdep, 7.0", Kernel::Linux7_0),
        lockdep("lockdep, newest", Kernel::Lockdep),
    ]
}

/// What the results say about a part.
#[derive(Debug, Default, PartialEq)]
struct Outcome<'a> {
    /// How many tests have passed at each commit, oldest first.
    passed: Vec<(&'a str, usize)>,
    seconds: f64,
    failed: Vec<String>,
    missing: Vec<&'static str>,
    /// The cases for which the host has lacked a facility.
    skips: Vec<&'a str>,
}

impl<'a> Outcome<'a> {
    /// `history` starts with the oldest commit.
    fn of(names: &[&'static str], seed: u64, history: &'a [Past]) -> Self {
        let mut this = Self::default();
        let mut counts = vec![0; history.len()];
        for &name in names {
            let is_it =
                |record: &&Record| record.name == name && record.seed.is_none_or(|it| it == seed);
            let Some(at) = history.iter().rposition(|it| it.records.iter().any(|it| is_it(&it)))
            else {
                this.missing.push(name);
                continue;
            };
            let runs = history[at].records.iter().filter(is_it);
            if runs.clone().any(|it| !it.failures.is_empty()) {
                this.failed.push(format!("{name} at {}", history[at].short()));
            } else {
                this.skips.extend(runs.clone().flat_map(|it| &it.skips).map(String::as_str));
                counts[at] += 1;
                // A run with `--soak` does more.
                this.seconds += runs.map(|it| it.seconds).fold(f64::INFINITY, f64::min);
            }
        }
        let passed = history.iter().map(Past::short).zip(counts);
        this.passed.extend(passed.filter(|(_, count)| *count > 0));
        this
    }

    fn row(&self, title: &str) -> String {
        let passed: usize = self.passed.iter().map(|(_, count)| count).sum();
        let commits = self.passed.iter().map(|(commit, count)| format!("{commit} ({count})"));
        let (failed, missing, minutes) =
            (self.failed.len(), self.missing.len(), self.seconds / 60.);
        let commits = Vec::from_iter(commits).join(", ");
        format!("{title:16} {passed:6} {failed:6} {missing:7} {minutes:7.0}  {commits}")
    }
}

/// Every failure, even if a later commit has passed, because each needs a diagnosis.
fn failures(history: &[Past]) -> impl Iterator<Item = String> + '_ {
    history.iter().flat_map(|past| {
        let failed = past.records.iter().filter(|it| !it.failures.is_empty());
        failed.map(|it| format!("{} at {}", it.name, past.short()))
    })
}

/// Prints the report. The exit status is that of `test`.
pub(crate) fn run(args: &cli::Report) -> Result<ExitCode> {
    let (repo, dir) = (place::repo(), results::directory()?);
    if args.save {
        saved::save(&repo, &dir, &args.since)?;
    }
    let mut rows = vec![format!("{:16} passed failed not run minutes  commits", "")];
    let (mut failed, mut missing, mut earlier) = (Vec::new(), Vec::new(), Vec::new());
    let mut skips = BTreeSet::new();
    for Part { title, kernel, mut names } in parts(args.seed) {
        let history = results::since(&repo, &dir, &args.since, kernel)?;
        let outcome = Outcome::of(&names, args.seed, &history);
        rows.push(outcome.row(title));
        skips.extend(outcome.skips.iter().map(|it| format!("skipped: {it}")));
        missing.extend(outcome.missing.iter().map(|name| (title, *name)));
        // Failures with other seeds count too, as do those of starting and checking a cluster.
        names.extend(guests::IMPLIED);
        let on_kernel = |it: String| format!("{it} on {}", kernel.word());
        let seeds = history.iter().flat_map(|it| &it.records).filter_map(|it| it.seed);
        for seed in BTreeSet::from_iter(seeds.chain([args.seed])) {
            failed.extend(Outcome::of(&names, seed, &history).failed.into_iter().map(on_kernel));
        }
        earlier.extend(failures(&history).map(on_kernel));
    }
    for list in [&mut failed, &mut earlier] {
        list.sort();
        list.dedup();
    }
    earlier.retain(|it| !failed.contains(it));
    rows.extend(skips);
    rows.extend(earlier.iter().map(|it| format!("failed earlier: {it}")));
    rows.extend(failed.iter().map(|it| format!("failed: {it}")));
    for part in missing.chunk_by(|a, b| a.0 == b.0) {
        let names = Vec::from_iter(part.iter().map(|(_, name)| *name)).join(" ");
        rows.push(format!("not run, {}: {names}", part[0].0));
    }
    ui::print(&rows.join("\n"))?;
    Ok(match (failed.is_empty(), missing.is_empty()) {
        (true, true) => ExitCode::SUCCESS,
        (true, false) => ExitCode::from(INCOMPLETE),
        (false, _) => ExitCode::FAILURE,
    })
}

/// Runs the demo, and records whether it has passed.
pub(crate) fn record_demo(demo: impl FnOnce() -> Result<bool>) -> Result<ExitCode> {
    // The demo also runs in a copy of the source that is not a Git checkout.
    let (results, started) = (Results::of_checkout().ok(), Instant::now());
    let has_passed = demo()?;
    let record = Record {
        name: DEMO.into(),
        seed: None,
        passed: has_passed.into(),
        failures: Vec::from_iter((!has_passed).then(|| "a check has failed".into())),
        skips: Vec::new(),
        seconds: started.elapsed().as_secs_f64(),
    };
    results.filter(Results::is_current).map_or(Ok(()), |it| it.append(&[record]))?;
    Ok(if has_passed { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test::results::tests::record;

    #[test]
    fn the_latest_commit_of_a_test_decides_and_a_second_attempt_does_not() {
        let past = |commit: &str, runs: &[(&str, bool)]| Past {
            commit: commit.into(),
            records: runs.iter().map(|(name, passes)| record(name, *passes)).collect(),
        };
        let history = [
            past("old", &[("kept", true), ("fixed", false), ("broken", true)]),
            past("new", &[("fixed", true), ("broken", false), ("broken", true)]),
        ];
        let expected = Outcome {
            passed: vec![("old", 1), ("new", 1)],
            seconds: 2.,
            failed: vec!["broken at new".into()],
            missing: vec!["absent"],
            skips: Vec::new(),
        };
        assert_eq!(Outcome::of(&["kept", "fixed", "broken", "absent"], 1, &history), expected);
        assert_eq!(Outcome::of(&["kept"], 2, &history).missing, ["kept"]);
        assert!(failures(&history).eq(["fixed at old", "broken at new"]));
    }

    #[test]
    fn each_part_names_tests_that_exist() {
        let all = select::all_names();
        for Part { title, names, .. } in parts(1) {
            assert!(!names.is_empty(), "{title}");
            assert!(names.iter().all(|name| all.contains(name) || *name == DEMO), "{title}");
        }
    }
}
