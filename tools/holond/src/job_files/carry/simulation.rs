//! Simulates the whole path of a carried directory, with the daemons' own code on real files.
//!
//! `HOLON_SIM_SEEDS` sets the number of seeds, and `HOLON_SIM_FIRST` the first. A batch of one seed
//! prints its steps and system calls. See `docs/internals/carried-directories.md`.

// The harness shows what a test has printed if it fails.
#![allow(clippy::print_stdout)]

mod calls;
mod disks;
mod judge;
mod nodes;
mod programs;
mod trial;
mod world;

use crate::host::planted::{plant, Bug};
use holon_filetree::fs::Bug::{ForwardOnly, IgnoreOpenFiles};
use holon_simkit::privileges::{repeat_with_mounts, skip};
use judge::{Broken, Promise};
use std::collections::BTreeMap;
use std::fmt;
use std::io::Write;
use std::panic::{catch_unwind, resume_unwind, AssertUnwindSafe};
use trial::{Trial, BLOWS};
use world::{Blow, Rig};

const QUICK_SEEDS: u64 = 500;
/// One seed in so many is repeated with a fault at each of its calls.
const SWEPT_ONE_IN: u64 = 1000;
/// The directory for the disks. It is set in the process that simulates.
const TOP: &str = "HOLON_SIM_TOP";

/// The rare cases that a batch has to reach.
const SOMETIMES: [&str; 24] = [
    "change between two passes",
    "conflict",
    "crash at a call",
    "dropped event",
    "expiry",
    "failed call",
    "failed move",
    "failed sync",
    "failure for lack of room",
    "fetch",
    "lost run",
    "power cut",
    "race",
    "restart",
    "restart without the copy",
    "results only in the store",
    "return",
    "rollback in a copy",
    "rollback in place",
    "takeover",
    "the user's data only in the store",
    "write error in the background",
    "write to an open file",
    "write-back on request",
];

fn setting(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|text| text.parse().expect("a number"))
}

/// Runs a test in a process of its own, because mounts and planted bugs would affect the others.
fn alone(test: impl FnOnce(&Rig)) {
    holon_simkit::needs_root!();
    let Some(top) = std::env::var_os(TOP) else {
        // Not `/tmp`, in which a missing file is no conflict.
        let top = tempfile::tempdir_in("/var/tmp").expect("a directory");
        return repeat_with_mounts(&[(TOP, top.path().as_os_str())]);
    };
    match Rig::new(top.as_ref()) {
        Ok(rig) => test(&rig),
        Err(error) => skip(&format!("it needs a second user and a seccomp listener: {error}")),
    }
}

/// What has become of a trial.
struct Report {
    seed: u64,
    forced: Option<(u64, Blow)>,
    calls: u64,
    steps: Vec<String>,
    cases: Vec<&'static str>,
    broken: Option<Broken>,
}

impl fmt::Display for Report {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let forced = self.forced.map(|(call, blow)| format!(" with {blow:?} at call {call}"));
        writeln!(out, "seed {}{}: {:?}", self.seed, forced.unwrap_or_default(), self.broken)?;
        self.steps.iter().try_for_each(|step| writeln!(out, "    {step}"))
    }
}

fn try_seed(rig: &Rig, seed: u64, forced: Option<(u64, Blow)>) -> Report {
    let mut trial = Trial::new(rig, seed);
    (trial.world.forced, trial.world.shows_calls) = (forced, setting("HOLON_SIM_SEEDS") == Some(1));
    let result = catch_unwind(AssertUnwindSafe(|| trial.run()));
    let (steps, cases) = (trial.world.steps.clone(), Vec::from_iter(trial.world.cases.clone()));
    let report = Report { seed, forced, calls: trial.world.calls, steps, cases, broken: None };
    match result {
        Ok(result) => Report { broken: result.err(), ..report },
        Err(panic) => {
            println!("it has panicked in {report}");
            resume_unwind(panic)
        }
    }
}

/// In 5487, a lost run leaves a file unsynced, and the power fails after the job's end. In 6223,
/// the only running daemon dies before it has stored the job's record. In 2997, the restored run
/// links a file that the lost one has removed, and in 6338 and 6720 it replaces or removes one that
/// the lost run has linked. In 9375, the user removes a file that a failed sync has damaged.
#[test]
fn the_seeds_that_have_failed_keep_the_promises() {
    alone(|rig| {
        for report in [5487, 6223, 2997, 6338, 6720, 9375].map(|seed| try_seed(rig, seed, None)) {
            assert!(report.broken.is_none(), "{report}");
        }
    });
}

#[test]
fn a_batch_of_seeds_keeps_the_promises() {
    alone(|rig| {
        let first = setting("HOLON_SIM_FIRST").unwrap_or(0);
        let count = setting("HOLON_SIM_SEEDS").unwrap_or(QUICK_SEEDS);
        let (mut cases, mut trials, mut failures) = (BTreeMap::<_, u64>::new(), 0, 0);
        for seed in first..first + count {
            let plain = try_seed(rig, seed, None);
            let calls = 0..if seed % SWEPT_ONE_IN == 0 { plain.calls } else { 0 };
            let forced =
                calls.zip(BLOWS.into_iter().cycle()).map(|it| try_seed(rig, seed, Some(it)));
            for report in std::iter::once(plain).chain(forced) {
                trials += 1;
                report.cases.iter().for_each(|it| *cases.entry(*it).or_default() += 1);
                if report.broken.is_some() {
                    println!("{report}");
                    failures += 1;
                    break;
                } else if count == 1 && report.forced.is_none() {
                    let _ = write!(std::io::stderr(), "{report}");
                }
            }
        }
        if setting("HOLON_SIM_SEEDS").is_some() {
            // The harness would hide what `eprintln!` prints in a test that passes.
            let _ = writeln!(std::io::stderr(), "{count} seeds, {trials} trials: {cases:?}");
        }
        assert_eq!(failures, 0, "to see the calls, set HOLON_SIM_FIRST=SEED and HOLON_SIM_SEEDS=1");
        let missing = Vec::from_iter(SOMETIMES.iter().filter(|it| !cases.contains_key(*it)));
        assert!(missing.is_empty() || count < QUICK_SEEDS, "never happened: {missing:?}");
    });
}

#[test]
fn every_planted_bug_is_found() {
    alone(|rig| {
        for (bug, promise) in [
            (Bug::IgnoreSyncError, Promise::Delivered),
            (Bug::DeleteLostCopy, Promise::Kept),
            (Bug::Transaction(IgnoreOpenFiles), Promise::NoLoss),
            (Bug::ExpireDisplaced, Promise::NoLoss),
            (Bug::Transaction(ForwardOnly), Promise::AllOrNothing),
        ] {
            plant(Some(bug));
            let exposes = |it: &Report| it.broken.as_ref().is_some_and(|it| it.0 == promise);
            let found = (0..2000).map(|seed| try_seed(rig, seed, None)).find(exposes);
            let found = found.unwrap_or_else(|| panic!("no seed finds {bug:?} by {promise:?}"));
            println!("{bug:?}: {found}");
            let again = try_seed(rig, found.seed, None);
            assert_eq!((again.calls, &again.broken), (found.calls, &found.broken), "{again}");
            plant(None);
            let without = try_seed(rig, found.seed, None);
            assert!(without.broken.is_none(), "without {bug:?}, {without}");
        }
    });
}
