//! Real scientific and server runtimes compute while they are moved, drained, saved and restored.

pub(super) mod cpus;
pub(super) mod mpi;
pub(super) mod torch;

use std::path::Path;

use anyhow::{ensure, Result};

use crate::image::software::Software;
use crate::support::cluster::Cluster;
use crate::support::programs::{self, Package};
use crate::support::runtimes::{all_compute, drain_and_return, program, run_at, Job, Program};
use crate::support::sample::HALF;
use crate::support::scenario::{long, Scenario};
use crate::support::software;

pub(crate) const ALL: &[Scenario] = &[
    // Only this one has an environment of its own, so it runs with every seed.
    listed(long("runtime-science", |cluster| run(cluster, &[NUMPY]))),
    listed(long("runtime-learning", |cluster| {
        HALF.of(cluster.seed(), [SCIPY, SCIKIT_LEARN]).try_for_each(|it| run(cluster, &[it]))
    })),
    listed(long("runtime-data", |cluster| half(cluster, [PANDAS, R, FFMPEG]))),
    listed(long("runtime-workers", |cluster| half(cluster, [JOBLIB, JUPYTER]))),
    listed(long("runtime-managed", |cluster| half(cluster, [JAVA, NODE, GO]))),
    programs::listed(long("runtime-julia", |cluster| run(cluster, &[JULIA, RINGS]))),
];

pub(super) const fn listed(scenario: Scenario) -> Scenario {
    scenario.prepared_by(software::prepare)
}

const NUMPY: Program =
    Program { installs: Some("numpy*"), ..program("numpy", "$python matrices.py") };
const SCIPY: Program = program("scipy", "$python equations.py");
const SCIKIT_LEARN: Program = program("scikit-learn", "$python learning.py");
const PANDAS: Program = program("pandas", "$python tables.py");
const JOBLIB: Program = program("joblib", "$python pool.py");
const JUPYTER: Program = program("jupyter", "$python notebook.py");
const R: Program = program("r", "Rscript bootstrap.R");
const JAVA: Program = Program {
    build: "java -m jdk.compiler/com.sun.tools.javac.Main Digests.java",
    ..program("java", "java Digests")
};
const NODE: Program = program("node", "node hashes.js http");
const GO: Program =
    Program { build: "GOCACHE=/var/cache/go go build sorts.go", ..program("go", "./sorts") };
const FFMPEG: Program = Program { lead: 4, ..program("ffmpeg", "sh encode.sh") };
const JULIA: Program = Program {
    package: Some(Package::Julia),
    ..program("julia", "/opt/julia/bin/julia -t 2 sums.jl")
};
/// Julia never uses its polling thread, and keeps `/proc/self/mem` only under a kernel that forces
/// writes to it, which Debian's does not. This uses both.
const RINGS: Program = program("rings", "python3 -S rings.py");

fn run(cluster: &mut Cluster, programs: &[Program]) -> Result<()> {
    run_at(cluster, 1, programs, disturb)
}

/// Runs those programs side by side that the seed chooses.
fn half(cluster: &mut Cluster, programs: impl IntoIterator<Item = Program>) -> Result<()> {
    let chosen = Vec::from_iter(HALF.of(cluster.seed(), programs));
    run(cluster, &chosen)
}

/// A program that fails a step takes part in the later ones, and does not hold up the others.
fn disturb(cluster: &Cluster, jobs: &mut [Job], software: &Software, dir: &Path) -> Result<()> {
    for job in &mut *jobs {
        job.step("move", |job| job.migrate(cluster));
    }
    let drain = drain_and_return(cluster, jobs)?;
    all_compute(cluster, jobs, "computing after the return")?;
    for job in &mut *jobs {
        job.step("save and restore", |job| job.save_and_restore(cluster));
        job.step("output", |job| job.finish(cluster, software, dir));
    }
    ensure!(drain.success(), "the drain has ended with {drain}");
    Ok(())
}
