//! Checks that the quick set, which CI runs, has a scenario of every kind that fits into it, and
//! one for every feature that the README names.

use std::fs;

use super::order::{unencrypted, ENCRYPTED, MIXED, PLAIN, SMALL_TRIO, TRIO, WIDE};
use crate::place;
use crate::support::scenario::Scenario;

/// The name prefixes of each kind of scenario.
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
    &["impostor", "wireguard"],
    &["join-"],
    &["bad-input", "load-killed", "attacker"],
    &["speed-"],
    &["limits-"],
    &["job-"],
    &["queue-"],
    &["service-"],
    &["volume-"],
    // Both move a job's home. CI has time for only one of them, so it does not test NFS.
    &["home-", "carry-"],
    &["checkpoint-"],
    // All reach a machine outside the cluster over ssh. CI has time only for the shortest.
    &["via-", "lend-", "store-"],
    &["balance-"],
    &["drain", "reboot", "suspend"],
    &["upgrade-"],
    &["build", "place-", "node-killed", "busy-node-is-heard"],
    COMPARISONS,
    INSTALLATIONS,
    SOAKS,
];

/// These run other projects' test suites or large programs, which takes too long for CI.
const COMPARISONS: &[&str] = &["compare-", "runtime-"];
/// These copy whole environments and distributions between guests, which takes too long as well.
const INSTALLATIONS: &[&str] = &["software-"];
/// These only mix what the other kinds test.
const SOAKS: &[&str] = &["soak"];

/// The words by which the README names each feature, and the quick scenarios that test it. The
/// installation of the packages is missing, for the reason that [`candidates`] gives. So are
/// different CPUs: such guests have no template, and their cluster takes over five minutes to boot.
const FEATURES: &[(&str, &[&str])] = &[
    ("clusterctl migrate", &["move-signals", "hand-off-bad-link"]),
    ("keep their PID", &["same-about-itself", "suite-samples"]),
    ("open files", &["remote-files", "files-cache"]),
    ("connections", &["sockets-move"]),
    ("clusterctl run", &["job-commands", "terminal-jobs"]),
    ("clusterctl job", &["job-commands"]),
    ("clusterctl ps", &["job-commands"]),
    ("clusterctl drain", &["drain"]),
    ("a copy of their files", &["drain-round-trip", "carry-conflict"]),
    ("the conflict is reported", &["carry-conflict"]),
    ("ssh logins", &["drain-round-trip"]),
    ("address and disk", &["address-move", "volume-failover"]),
    ("[service]", &["service-file"]),
    ("Failover", &["volume-failover", "join-grow"]),
    ("--checkpoint-every", &["checkpoint-takeover"]),
    ("tandem", &["checkpoint-takeover"]),
    ("spread a batch", &["balance-spread"]),
    ("run -q", &["queue-commands"]),
    ("make -j", &["build-node-killed"]),
    ("other machines' memory", &["swap-round-trip"]),
    // `via-streams` only borrows. Lending is tested in the full set.
    ("borrow or lend", &["via-streams"]),
    // The cluster that these commands form uses WireGuard.
    ("clusterctl init", &["join-grow"]),
    ("clusterctl join", &["join-grow"]),
    ("holond check", &["join-grow"]),
    ("clusterctl status", &["move-trial"]),
    ("adduser", &["trust-callers"]),
    ("cannot move", &["refused-namespaces", "refused-job-control"]),
    ("upgrade", &["upgrade-state"]),
];

/// The README's text, with single spaces between its words.
fn readme() -> String {
    let text = fs::read_to_string(place::repo().join("README.md")).expect("the README");
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

/// All scenarios except those on plain machines, where DKMS compiles the module under emulation.
/// That alone takes longer than all of CI may.
fn candidates() -> impl Iterator<Item = &'static Scenario> {
    unencrypted().chain(WIDE).chain(MIXED).chain(TRIO).chain(SMALL_TRIO).chain(ENCRYPTED)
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
    for kind in KINDS.iter().filter(|kind| ![COMPARISONS, INSTALLATIONS, SOAKS].contains(kind)) {
        let is_covered = candidates().any(|scenario| scenario.quick && is_of(kind, scenario));
        assert!(is_covered, "no quick scenario starts with one of {kind:?}");
    }
}

#[test]
fn the_quick_set_tests_every_feature_of_the_readme() {
    let readme = readme();
    for (words, names) in FEATURES {
        assert!(readme.contains(words), "the README no longer says {words:?}; update FEATURES");
        for name in *names {
            let is_quick = candidates().any(|scenario| scenario.quick && scenario.name == *name);
            assert!(is_quick, "{name} tests {words:?}, but is not in the quick set");
        }
    }
}

#[test]
fn every_command_in_the_readme_is_a_listed_feature() {
    for rest in readme().split("clusterctl ").skip(1) {
        let word = rest.split(|it: char| !it.is_ascii_lowercase() && it != '-').next();
        let command = format!("clusterctl {}", word.unwrap_or_default());
        let is_listed = FEATURES.iter().any(|(words, _)| *words == command);
        assert!(is_listed, "add `{command}` and a quick scenario for it to FEATURES");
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
