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
    /// Whether node1 has a package, a group and a mount that the others lack.
    pub are_unlike: bool,
    /// Whether it needs the cluster that has the programs disk, and the memory for those.
    pub has_programs: bool,
    /// Builds what only this scenario needs, before its time limit starts.
    pub prepare: fn() -> Result<()>,
}

impl Scenario {
    /// Runs it on equal nodes, which earlier releases and lenders demand.
    pub(crate) const fn alike(self) -> Self {
        Self { are_unlike: false, ..self }
    }

    pub(crate) const fn prepared_by(self, prepare: fn() -> Result<()>) -> Self {
        Self { prepare, ..self }
    }
}

pub(crate) type Test = fn(&mut Cluster) -> Result<()>;

/// A scenario of the quick set. It should take less than a minute on two cores without KVM.
pub(crate) const fn quick(name: &'static str, run: Test) -> Scenario {
    Scenario { quick: true, ..long(name, run) }
}

/// A scenario that runs only by name or with `--all`.
pub(crate) const fn long(name: &'static str, run: Test) -> Scenario {
    Scenario { name, run, quick: false, are_unlike: true, has_programs: false, prepare: || Ok(()) }
}
