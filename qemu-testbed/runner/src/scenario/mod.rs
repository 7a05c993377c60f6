//! Scenarios: stories on real guests that end in a look at what happened.
//!
//! `cluster` is what they are written in, `checks` proves guests clean, and each other module is
//! one area. All in clear share one cluster, in order; a scenario leaves it as it found it (all
//! nodes up, nothing of its own running).

mod afar;
pub(crate) mod builds;
pub(crate) mod checks;
pub(crate) mod cluster;
mod counters;
mod counting;
mod deaths;
mod drains;
mod everyday;
mod files;
mod full;
mod holders;
mod hostile;
mod install;
mod kills;
mod limits;
mod links;
mod loads;
mod moves;
mod parts;
mod places;
mod pressure;
mod reboots;
mod refusals;
mod rights;
mod same;
mod sealed;
mod starved;
mod suite;
mod swaps;
mod threads;
mod trees;
mod trust;
mod waits;
mod wire;

use anyhow::Result;
use cluster::Cluster;
pub(crate) use swaps::recall;

use crate::instance::control::Files;

/// One scenario.
#[derive(Clone, Copy)]
pub(crate) struct Scenario {
    /// What `cargo testbed test NAME` calls it.
    pub name: &'static str,
    /// The story.
    pub run: Story,
    /// Whether it is in the set that CI runs for each submission.
    pub quick: bool,
    /// The way to files that it is about.
    pub files: Option<Files>,
}

impl Scenario {
    const fn by(self, files: Files) -> Self {
        Self { files: Some(files), ..self }
    }
}

type Story = fn(&mut Cluster) -> Result<()>;

/// One of the quick set: it must pass on the slowest machine in minutes.
const fn quick(name: &'static str, run: Story) -> Scenario {
    Scenario { name, run, quick: true, files: None }
}

/// One of the long set alone.
const fn long(name: &'static str, run: Story) -> Scenario {
    Scenario { name, run, quick: false, files: None }
}

/// Those of a cluster whose traffic is encrypted.
pub(crate) const SEALED: &[Scenario] =
    &[long("wireguard", sealed::wireguard), long("impostor-sealed", wire::sealed)];

/// Those of a cluster whose first node has eight processors and two memory nodes.
pub(crate) const WIDE: &[Scenario] = &[long("pressure", pressure::build)];

/// Those of machines that have no Holon when they begin, and none when they end.
pub(crate) const PLAIN: &[Scenario] = &[long("install", install::and_remove)];

/// Those of a cluster in clear, in the order in which they share it.
pub(crate) fn in_clear() -> impl Iterator<Item = &'static Scenario> {
    [
        STORIES,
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
        DEATHS,
    ]
    .into_iter()
    .flatten()
}

const STORIES: &[Scenario] = &[
    long("move-counter", moves::counter),
    long("move-pattern", moves::pattern),
    long("move-huge", moves::huge),
    long("move-find", moves::find),
    long("move-vector", moves::vector),
    long("move-calls", waits::calls),
    quick("move-signals", waits::signals),
    long("move-pipeline", waits::pipeline),
    long("move-refused", hostile::refused),
    long("refused-by-target", refusals::by_target),
    long("refused-by-state", refusals::by_state),
    long("rights-kept", rights::kept),
    long("rights-from-home", rights::from_home),
    long("kill-mid-move", kills::mid_move),
    long("failed-return", kills::failed_return),
    long("vfork-refused", kills::vfork),
    long("bad-input", hostile::bad_input),
    long("load-killed", loads::killed),
    quick("remote-files", parts::files),
    long("far-memory", parts::memory),
    long("hand-off-bad-link", links::bad),
    long("hand-off-cut-link", links::cut),
    long("build", builds::build),
    quick("drain", drains::drain),
    long("reboot", reboots::reboot),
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
    long("swap-memory", parts::swapped),
    long("memory-refused", starved::objects),
    long("swap-drained", swaps::drained),
    long("swap-two-copies", swaps::two_copies),
    long("swap-holder-killed", swaps::holder_killed),
];

const DEATHS: &[Scenario] = &[
    long("attacker", hostile::attacker),
    long("hand-off-target-killed", deaths::target_killed),
    long("source-killed", deaths::source_killed),
    long("node-killed", deaths::node_killed),
    long("pipe-node-killed", builds::pipe_node_killed),
    quick("build-node-killed", builds::node_killed),
];
