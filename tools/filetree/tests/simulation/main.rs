//! Property tests of transactions on a simulated file system, with faults and planted bugs.
//!
//! `HOLON_SIM_SEEDS` sets the number of seeds, and `HOLON_SIM_FIRST` the first. A batch of one seed
//! prints the system calls of the trial that fails. See `docs/internals/file-transactions.md`.

mod caller;
mod calls;
mod disk;
mod fidelity;
mod judge;
mod machine;
mod planted;
mod program;
mod released;
mod scenario;
mod tree;
mod trial;
mod user;

use holon_filetree::fs::Bug;
use judge::Promise;
use planted::Planted;
use std::panic::{catch_unwind, AssertUnwindSafe};
use trial::{sweep, Coverage};

const QUICK_SEEDS: u64 = 100;

/// The rare cases that a batch has to reach.
const SOMETIMES: [&str; 14] = [
    "complete despite a fault",
    "conflict",
    "directory not empty",
    "edit before recovery",
    "failed and unchanged",
    "fault in a retry",
    "in use",
    "kept",
    "late write",
    "leftover",
    "nothing applied",
    "set aside",
    "withdrawn",
    "withheld",
];

fn setting(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|text| text.parse().expect("a number"))
}

#[test]
fn a_batch_of_seeds_keeps_the_promises() {
    let first = setting("HOLON_SIM_FIRST").unwrap_or(0);
    let count = setting("HOLON_SIM_SEEDS").unwrap_or(QUICK_SEEDS);
    let mut coverage = Coverage::default();
    let mut failures = 0;
    for seed in first..first + count {
        let result = catch_unwind(AssertUnwindSafe(|| sweep(seed, None, &mut coverage)));
        if let Err(failure) = result.unwrap_or_else(|_| panic!("seed {seed} has panicked")) {
            if count == 1 {
                failure.explain();
            }
            println!("{failure}");
            failures += 1;
        }
    }
    println!("{count} seeds, {} trials", coverage.trials);
    assert_eq!(failures, 0, "to see the calls, set HOLON_SIM_FIRST=SEED and HOLON_SIM_SEEDS=1");
    let missing: Vec<_> = SOMETIMES.iter().filter(|it| !coverage.cases.contains(**it)).collect();
    assert!(missing.is_empty() || count < QUICK_SEEDS, "never happened: {missing:?}");
}

#[test]
fn every_planted_bug_is_found() {
    for (bug, promise) in [
        (Planted::Library(Bug::TrustFailedSync), Promise::Delivered),
        (Planted::Library(Bug::DestroyFirst), Promise::OldOrNew),
        (Planted::Library(Bug::ForgetWithheld), Promise::Delivered),
        (Planted::Library(Bug::ForgetWithheld), Promise::NoLoss),
        (Planted::Library(Bug::UnsyncedData), Promise::OldOrNew),
        (Planted::Library(Bug::IgnoreRace), Promise::NoLoss),
        (Planted::Library(Bug::UnsyncedKeep), Promise::NoLoss),
        (Planted::Library(Bug::IgnoreOpenFiles), Promise::Received),
        (Planted::Library(Bug::ForwardOnly), Promise::AllOrNothing),
        (Planted::UnsyncedJournal, Promise::Completes),
        (Planted::UnsyncedStoreNames, Promise::NoLoss),
        (Planted::UnsyncedTopNames, Promise::Delivered),
        (Planted::UnsyncedVolume, Promise::Delivered),
    ] {
        let with = |seed, bug| sweep(seed, bug, &mut Coverage::default());
        let mut failures = (0..500).filter_map(|seed| with(seed, Some(bug)).err());
        let failure = failures.find(|it| it.broken.0 == promise);
        let failure = failure.unwrap_or_else(|| panic!("no seed finds {bug:?} by {promise:?}"));
        println!("{bug:?}: {failure}");
        assert!(with(failure.seed, None).is_ok(), "seed {} fails without {bug:?}", failure.seed);
    }
}
