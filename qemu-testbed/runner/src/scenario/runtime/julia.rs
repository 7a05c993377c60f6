//! Julia is moved, drained and saved.

use crate::support::programs::{self, Package};
use crate::support::runtimes::{program, Program};
use crate::support::scenario::{long, Scenario};

pub(crate) const ALL: &[Scenario] =
    &[programs::listed(long("runtime-julia", |cluster| super::run(cluster, &[JULIA, RINGS])))];

const JULIA: Program = Program {
    package: Some(Package::Julia),
    ..program("julia", "/opt/julia/bin/julia -t 2 sums.jl")
};
/// Julia never uses its polling thread, and keeps `/proc/self/mem` only under a kernel that forces
/// writes to it, which Debian's does not. This uses both.
const RINGS: Program = program("rings", "python3 -S rings.py");
