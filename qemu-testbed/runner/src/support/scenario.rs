//! The definition of a scenario.

use anyhow::Result;

use super::cluster::Cluster;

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

pub(crate) type Test = fn(&mut Cluster) -> Result<()>;

/// A scenario of the quick set. It should take less than a minute on two cores without KVM.
pub(crate) const fn quick(name: &'static str, run: Test) -> Scenario {
    Scenario { name, run, quick: true }
}

/// A scenario that runs only by name or with `--all`.
pub(crate) const fn long(name: &'static str, run: Test) -> Scenario {
    Scenario { name, run, quick: false }
}
