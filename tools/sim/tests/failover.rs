//! A batch of failover seeds, and the planted bugs. `holon-sim failover FIRST COUNT` runs more.

mod common;

use holon_sim::failover::{run, try_run, Bug, Medium, Options, Promise};

/// The rare cases that the batch has to reach.
const SOMETIMES: [&str; 11] = [
    "claim refused",
    "exclusion refused",
    "fenced without daemon",
    "inclusion refused",
    "newer key found",
    "old mount cannot write",
    "old run after a frozen clock",
    "silence confirmed",
    "start revoked",
    "take refused",
    "total power cut",
];

#[test]
fn a_batch_of_seeds_keeps_the_promises() {
    let options = |seed| format!("{:#?}", Options::draw(seed));
    common::batch(100, &[107, 146, 170], &SOMETIMES, run, |outcome| outcome.seen, options);
}

#[test]
fn every_planted_bug_is_found() {
    for (bug, medium, promise) in [
        (Bug::LateLease, Medium::None, Promise::OneRun),
        (Bug::FenceInDaemon, Medium::None, Promise::OneRun),
        (Bug::LapseForgotten, Medium::None, Promise::OneRun),
        (Bug::OneVoter, Medium::None, Promise::OneRun),
        (Bug::ClaimIgnored, Medium::None, Promise::OneRun),
        (Bug::MountBeforePreempt, Medium::Disk, Promise::OneWriter),
        (Bug::PreemptNewer, Medium::Disk, Promise::OneWriter),
        (Bug::ExclusionNotLogged, Medium::Mirror, Promise::NoLoss),
        (Bug::StaleCopy, Medium::Mirror, Promise::NoLoss),
        (Bug::LateInclusion, Medium::Mirror, Promise::NoLoss),
    ] {
        let with = |seed, bug| try_run(seed, Options { medium, bug, ..Options::draw(seed) });
        let finds = |seed: &u64| with(*seed, Some(bug)).is_err_and(|it| it.promise == promise);
        let seed = (0..500).find(finds).unwrap_or_else(|| panic!("no seed finds {bug:?}"));
        println!("seed {seed} finds {bug:?}");
        assert!(with(seed, None).is_ok(), "seed {seed} fails without {bug:?} too");
    }
}

#[test]
fn packet_loss_alone_causes_no_failover() {
    for seed in 0..5 {
        let options =
            Options { loss_ppm: 50_000, fault_every_s: None, seconds: 600, ..Options::draw(seed) };
        let seen = try_run(seed, options).expect("no promise is broken").seen;
        assert_eq!((seen["start"], seen.get("fenced")), (1, None), "seed {seed}");
    }
}
