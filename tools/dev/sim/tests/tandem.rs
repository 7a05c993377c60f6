//! A batch of seeds for the commits of a tandem job, and the planted bugs.

use holon_sim::tandem::{run, Broken, Bug};
use std::collections::BTreeSet;

const SEEDS: u64 = 12_000;
/// A failed claim has a checkpoint with the number of one that a rival run has since released.
const RIVAL_NUMBER: u64 = 44_068;
/// The torn note on the next checkpoint is the only sign that a damaged one was committed.
const TORN_SUCCESSOR: u64 = 4096;

fn seeds() -> impl Iterator<Item = u64> {
    [RIVAL_NUMBER, TORN_SUCCESSOR].into_iter().chain(0..SEEDS)
}

#[test]
fn a_batch_of_seeds_keeps_the_promises() {
    let seen = |seed| run(seed, None).unwrap_or_else(|it| panic!("seed {seed}: {it:?}"));
    let rare = [
        "closed by its home",
        "committed in a stream",
        "later stream noticed",
        "one witness sufficed",
        "released by a replaced run",
        "stream broken",
        "unfinished checkpoint passed over",
    ];
    assert_eq!(seeds().flat_map(seen).collect::<BTreeSet<_>>(), rare.into());
}

#[test]
fn each_planted_bug_is_found() {
    let mut bugs = vec![
        (Bug::NoSeal, Broken::TwoRuns),
        (Bug::VolatileSeal, Broken::RolledBack),
        (Bug::VolatileNote, Broken::RolledBack),
        (Bug::VolatileData, Broken::Stuck),
        (Bug::NoWaitForHolder, Broken::RolledBack),
        (Bug::NoWaitForHome, Broken::RolledBack),
        (Bug::StreamBeforeLog, Broken::RolledBack),
        (Bug::DamagedAsUnfinished, Broken::RolledBack),
        (Bug::SyncIgnored, Broken::RolledBack),
        (Bug::RivalNumber, Broken::RolledBack),
        (Bug::OverlookedStream, Broken::RolledBack),
        (Bug::StaleClose, Broken::RolledBack),
        (Bug::OlderNodeIgnored, Broken::RolledBack),
    ];
    bugs.retain(|(bug, broken)| {
        let finds = |seed| run(seed, Some(*bug)) == Err(*broken) && run(seed, None).is_ok();
        !seeds().any(finds)
    });
    assert_eq!(bugs, [], "these were not found");
}
