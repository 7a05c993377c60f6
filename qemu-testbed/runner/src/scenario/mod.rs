//! Scenarios: tests that run on real guests.
//!
//! `cluster` is the interface that they use, `checks` looks for kernel warnings and leaks, and each
//! other module covers one area. Most scenarios share one cluster and run in the order of the lists
//! below, so each must leave it as it found it: all nodes up, and none of its processes running.

mod afar;
mod balance;
pub(crate) mod builds;
pub(crate) mod checks;
pub(crate) mod cluster;
mod compare;
mod compilers;
mod contents;
mod counters;
mod counting;
mod deaths;
mod desktops;
mod drains;
mod everyday;
mod files;
mod full;
mod guard;
mod holders;
mod homes;
mod hostile;
mod install;
mod jobs;
mod kernels;
mod kills;
#[cfg(test)]
mod kinds;
mod limits;
mod links;
mod loads;
mod login;
mod moves;
mod parts;
mod placement;
mod places;
mod pressure;
mod proxies;
mod reboots;
mod refusals;
mod rights;
mod same;
mod sealed;
pub(crate) mod shared;
pub(crate) mod soak;
mod sockets;
mod starved;
mod suite;
mod swaps;
mod terminals;
mod threads;
mod traces;
mod trees;
mod trust;
mod waits;
mod wire;

use anyhow::Result;
use cluster::Cluster;
pub(crate) use swaps::recall;

/// One scenario.
#[derive(Clone, Copy)]
pub(crate) struct Scenario {
    /// The name that `cargo testbed test` selects it by.
    pub name: &'static str,
    /// The test itself.
    pub run: Test,
    /// Whether it is in the quick set, which CI runs.
    pub quick: bool,
}

type Test = fn(&mut Cluster) -> Result<()>;

/// A scenario of the quick set. It should take less than a minute on two cores without KVM.
const fn quick(name: &'static str, run: Test) -> Scenario {
    Scenario { name, run, quick: true }
}

/// A scenario that runs only by name or with `--all`.
const fn long(name: &'static str, run: Test) -> Scenario {
    Scenario { name, run, quick: false }
}

/// Scenarios for a cluster that uses WireGuard.
pub(crate) const SEALED: &[Scenario] =
    &[long("wireguard", sealed::wireguard), long("impostor-sealed", wire::sealed)];

/// Scenarios for a cluster whose first node has eight CPUs in two NUMA nodes.
pub(crate) const WIDE: &[Scenario] =
    &[long("same-on-more-cpus", same::more_cpus), long("pressure", pressure::build)];

/// Scenarios for plain Debian machines, on which they install and remove Holon themselves.
pub(crate) const PLAIN: &[Scenario] = &[long("install", install::and_remove)];

/// Scenarios for the usual, unencrypted cluster, in the order in which they run.
pub(crate) fn in_clear() -> impl Iterator<Item = &'static Scenario> {
    [
        GENERAL,
        suite::ALL,
        trees::ALL,
        everyday::ALL,
        threads::ALL,
        same::ALL,
        trust::ALL,
        limits::ALL,
        wire::ALL,
        places::ALL,
        files::ALL,
        contents::ALL,
        sockets::ALL,
        terminals::ALL,
        jobs::ALL,
        homes::ALL,
        kernels::ALL,
        balance::ALL,
        guard::ALL,
        placement::ALL,
        compilers::ALL,
        desktops::ALL,
        proxies::ALL,
        login::ALL,
        compare::ALL,
        DEATHS,
    ]
    .into_iter()
    .flatten()
}

const GENERAL: &[Scenario] = &[
    long("move-counter", moves::counter),
    long("move-pattern", moves::pattern),
    long("move-huge", moves::huge),
    long("move-find", moves::find),
    long("move-vector", moves::vector),
    long("move-calls", waits::calls),
    quick("move-signals", waits::signals),
    long("move-pipeline", waits::pipeline),
    long("move-refused", hostile::refused),
    quick("refused-by-target", refusals::by_target),
    long("refused-by-state", refusals::by_state),
    long("rights-kept", rights::kept),
    long("rights-from-home", rights::from_home),
    long("kill-mid-move", kills::mid_move),
    long("failed-return", kills::failed_return),
    long("vfork-refused", kills::vfork),
    quick("bad-input", hostile::bad_input),
    long("load-killed", loads::killed),
    quick("remote-files", parts::files),
    long("far-memory", parts::memory),
    quick("hand-off-bad-link", links::bad),
    long("hand-off-slow-link", links::slow),
    long("hand-off-cut-link", links::cut),
    long("build", builds::build),
    long("build-trace", traces::timeline),
    quick("drain", drains::drain),
    long("drain-operation", drains::operation),
    long("drain-quorum", drains::quorum),
    long("drain-orphan", drains::orphan),
    long("reboot", reboots::reboot),
    long("reboot-out-of-time", reboots::out_of_time),
    quick("swap-round-trip", swaps::round_trip),
    long("swap-job-limit", swaps::job_limit),
    long("swap-moved", afar::moved),
    long("swap-holder-short", holders::short),
    long("swap-bad-link", afar::bad_link),
    long("swap-cut-heals", afar::cut_heals),
    long("swap-cut-stays", afar::cut_stays),
    long("swap-given-up", holders::given_up),
    long("swap-mtu", afar::widths),
    long("memory-full", full::memory),
    long("memory-exhausted", full::exhausted),
    long("memory-nowhere", full::nowhere),
    long("memory-only-victim", full::only_victim),
    long("memory-moved-off", full::moved_off),
    long("swap-memory", parts::swapped),
    long("memory-refused", starved::objects),
    long("swap-drained", swaps::drained),
    long("swap-two-copies", swaps::two_copies),
    long("swap-holder-killed", swaps::holder_killed),
];

const DEATHS: &[Scenario] = &[
    quick("attacker", hostile::attacker),
    long("hand-off-target-killed", deaths::target_killed),
    long("source-killed", deaths::source_killed),
    long("memory-lost-restart", deaths::memory_lost_restart),
    long("node-killed", deaths::node_killed),
    long("pipe-node-killed", builds::pipe_node_killed),
    quick("build-node-killed", builds::node_killed),
];
