//! Checks that the quick set, which CI runs, has a scenario of every kind that fits into it.

use super::order::{unencrypted, ENCRYPTED, MIXED, PLAIN, WIDE};
use crate::support::scenario::Scenario;

/// The name prefixes of each kind of scenario: one entry per row of the table in
/// `docs/internals/testing.md`.
const KINDS: &[&[&str]] = &[
    &["move-"],
    &["hand-off-", "kill-", "failed-", "source-"],
    &["suite-", "everyday", "tree-"],
    &["refused-", "vfork-refused"],
    &["same-", "rights-"],
    &["places-", "remote-files"],
    &["files-"],
    &["sockets-"],
    &["address-"],
    &["terminal-"],
    &["swap-", "memory-", "threads-", "far-memory", "pressure"],
    &["trust-"],
    &["impostor", "wireguard", "join-"],
    &["bad-input", "load-killed"],
    &["attacker"],
    &["speed-"],
    &["limits-"],
    &["job-"],
    &["service-", "volume-"],
    &["home-"],
    &["carry-", "checkpoint-"],
    &["via-", "lend-", "store-"],
    &["balance-"],
    &["drain", "reboot", "suspend", "upgrade-"],
    &["build", "place-", "node-killed", "busy-node-is-heard"],
    COMPARISONS,
    SOAKS,
];

/// These run other projects' test suites or large programs, which takes too long for CI.
const COMPARISONS: &[&str] = &["compare-", "runtime-"];
/// These only mix what the other kinds test.
const SOAKS: &[&str] = &["soak"];

/// All scenarios except those on plain machines, where DKMS compiles the module under emulation.
/// That alone takes longer than all of CI may.
fn candidates() -> impl Iterator<Item = &'static Scenario> {
    unencrypted().chain(WIDE).chain(MIXED).chain(ENCRYPTED)
}

fn is_of(kind: &[&str], scenario: &Scenario) -> bool {
    kind.iter().any(|prefix| scenario.name.starts_with(prefix))
}

#[test]
fn every_scenario_is_of_exactly_one_kind() {
    for scenario in candidates() {
        let kinds = KINDS.iter().filter(|kind| is_of(kind, scenario)).count();
        assert_eq!(kinds, 1, "give {} one of the prefixes in KINDS, or add one", scenario.name);
    }
}

#[test]
fn the_quick_set_has_a_scenario_of_every_kind() {
    for kind in KINDS.iter().filter(|kind| ![COMPARISONS, SOAKS].contains(kind)) {
        let is_covered = candidates().any(|scenario| scenario.quick && is_of(kind, scenario));
        assert!(is_covered, "no quick scenario starts with one of {kind:?}");
    }
}

#[test]
fn no_comparison_is_in_the_quick_set() {
    assert!(!candidates().any(|scenario| scenario.quick && is_of(COMPARISONS, scenario)));
}

#[test]
fn only_install_needs_plain_machines() {
    assert_eq!(PLAIN.iter().map(|scenario| scenario.name).collect::<Vec<_>>(), ["install"]);
}
