//! The builds that are measured, and their targets.

use anyhow::Result;

use super::peers::Peers;
use super::runs::{Build, Project, Runs};
use crate::bench::guests;
use crate::bench::report::{Bar, Report};
use crate::bench::turns::Side;
use crate::image::extras;
use crate::support::cluster::Cluster;

/// Where `projects.sh` expects the sources of Ninja.
const NINJA_SOURCES: &str = "/var/tmp/ninja";

const ZLIB: Build = Build {
    name: "C",
    reset: "rm -f *.o libz.a",
    command: "make -s -j$jobs libz.a",
    outputs: "*.o libz.a",
};
const NINJA: Build =
    Build { name: "C++", reset: "rm -f *.o", command: "make -s -j$jobs", outputs: "*.o" };
const WORKSPACE: Build = Build {
    name: "cargo",
    reset: "rm -rf target",
    command: "cargo build --quiet --offline -j$jobs",
    outputs: "target/debug/app target/debug/*.rlib",
};
/// `configure` comes last, because it makes the objects out of date.
const SMALL: [Build; 3] = [
    Build { name: "one changed file", reset: "touch trees.c", ..ZLIB },
    Build { name: "nothing to do", reset: "true", ..ZLIB },
    Build {
        name: "configure",
        reset: "rm -f Makefile zlib.pc",
        command: "./configure --static",
        outputs: "Makefile zconf.h zlib.pc",
    },
];

/// A C project in which compiling dominates.
pub(in crate::bench) fn c(
    cluster: &mut Cluster,
    report: &mut Report,
    peers: &[Side],
) -> Result<()> {
    let _pinned = guests::prepare(cluster)?;
    let project = Project::create(cluster, "zlib")?;
    let mut runs = Runs::new(&project, ZLIB);
    runs.cold(report, Bar::Shown);
    runs.warm(report, &Peers::start(cluster, peers, "c"), Bar::AtMost(0.55));
    Ok(())
}

/// A C++ project with many headers and short files.
pub(in crate::bench) fn cxx(
    cluster: &mut Cluster,
    report: &mut Report,
    peers: &[Side],
) -> Result<()> {
    let _pinned = guests::prepare(cluster)?;
    let fetched = extras::ensure("ninja-build", Some("ninja-build"))?;
    cluster.push(1, &fetched.join("src/src"), NINJA_SOURCES)?;
    cluster.sh(1, &format!("chmod -R a+rX {NINJA_SOURCES}"))?;
    let project = Project::create(cluster, "ninja")?;
    let mut runs = Runs::new(&project, NINJA);
    runs.cold(report, Bar::AtMost(0.7));
    runs.warm(report, &Peers::start(cluster, peers, "cc"), Bar::AtMost(0.6));
    Ok(())
}

/// A workspace of twelve crates.
pub(in crate::bench) fn cargo(cluster: &mut Cluster, report: &mut Report) -> Result<()> {
    let _pinned = guests::prepare(cluster)?;
    let project = Project::create(cluster, "workspace")?;
    let mut runs = Runs::new(&project, WORKSPACE);
    runs.cold(report, Bar::Shown);
    runs.warm(report, &Peers::none(cluster), Bar::AtMost(0.7));
    Ok(())
}

/// Builds that cannot gain from another node.
pub(in crate::bench) fn small(cluster: &mut Cluster, report: &mut Report) -> Result<()> {
    let _pinned = guests::prepare(cluster)?;
    let project = Project::create(cluster, "zlib")?;
    println!("Building it once.");
    project.run("make -s libz.a")?;
    for build in SMALL {
        Runs::new(&project, build).warm(report, &Peers::none(cluster), Bar::AtMost(1.1));
    }
    Ok(())
}
