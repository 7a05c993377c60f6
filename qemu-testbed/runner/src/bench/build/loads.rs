//! The builds that are measured, and their targets.

use anyhow::Result;

use super::home_share;
use super::peers::Peers;
use super::runs::{Build, Project, Runs};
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
    halves: Some([
        "deflate.o infback.o inffast.o gzread.o crc32.o zutil.o compress.o",
        "inflate.o trees.o inftrees.o gzwrite.o gzlib.o adler32.o uncompr.o gzclose.o",
    ]),
};
const NINJA: Build = Build {
    name: "C++",
    reset: "rm -f *.o",
    command: "make -s -j$jobs",
    outputs: "*.o",
    halves: Some([
        "depfile_parser.o lexer.o string_piece_util.o",
        "edit_distance.o metrics.o parser.o",
    ]),
};
const WORKSPACE: Build = Build {
    name: "cargo",
    reset: "rm -rf target",
    command: "cargo build --quiet --offline -j$jobs",
    outputs: "target/debug/app target/debug/*.rlib",
    halves: None,
};
/// `configure` comes last, because it makes the objects out of date.
const SMALL: [Build; 3] = [
    Build { name: "one changed file", reset: "touch trees.c", halves: None, ..ZLIB },
    Build { name: "nothing to do", reset: "true", halves: None, ..ZLIB },
    Build {
        name: "configure",
        reset: "rm -f Makefile zlib.pc",
        command: "./configure --static",
        outputs: "Makefile zconf.h zlib.pc",
        halves: None,
    },
];

/// A C project in which compiling dominates.
pub(in crate::bench) fn c(
    cluster: &mut Cluster,
    report: &mut Report,
    peers: &[Side],
) -> Result<()> {
    let project = zlib(cluster)?;
    project.copy_to_node2()?;
    let mut runs = Runs::new(&project, ZLIB);
    let peers = Peers::start(cluster, peers, "c");
    runs.warm_up(&peers, "make -s -j2 adler32.o inftrees.o")?;
    runs.warm(report, &peers, [Bar::Shown, Bar::AtMost(0.54)]);
    Ok(())
}

fn zlib(cluster: &Cluster) -> Result<Project<'_>> {
    let project = Project::create(cluster, "zlib")?;
    // With zlib's own -O3, the benchmark would take more than 15 minutes on a slow host.
    project.run("sed -i s/-O3/-O1/ Makefile").map(|_| project)
}

/// The C project on all guests, and what each of its compilers costs the home if none runs there.
pub(in crate::bench) fn on_many(cluster: &mut Cluster, report: &mut Report) -> Result<()> {
    let project = zlib(cluster)?;
    let mut runs = Runs::new(&project, Build { name: "C, four nodes", halves: None, ..ZLIB });
    let peers = Peers::none(cluster);
    runs.warm_up(&peers, "make -s -j4 adler32.o inftrees.o inffast.o zutil.o")?;
    runs.warm(report, &peers, [Bar::Shown, Bar::AtMost(0.3)]);
    home_share::of_compilers(cluster, report, &project)
}

/// A C++ project with many headers and short files.
pub(in crate::bench) fn cxx(
    cluster: &mut Cluster,
    report: &mut Report,
    peers: &[Side],
) -> Result<()> {
    let project = ninja(cluster)?;
    project.copy_to_node2()?;
    let mut runs = Runs::new(&project, NINJA);
    let peers = Peers::start(cluster, peers, "cc");
    runs.warm_up(&peers, "make -s -j2 lexer.o parser.o")?;
    runs.warm(report, &peers, [Bar::Shown; 2]);
    Ok(())
}

fn ninja(cluster: &Cluster) -> Result<Project<'_>> {
    let fetched = extras::ensure("ninja-build", Some("ninja-build"))?;
    cluster.push(1, &fetched.join("src/src"), NINJA_SOURCES)?;
    cluster.sh(1, &format!("chmod -R a+rX {NINJA_SOURCES}"))?;
    Project::create(cluster, "ninja")
}

/// The C++ project with empty caches. It needs new guests.
pub(in crate::bench) fn first(cluster: &mut Cluster, report: &mut Report) -> Result<()> {
    Runs::new(&ninja(cluster)?, NINJA).cold(report, Bar::AtMost(0.7));
    Ok(())
}

/// A workspace of twelve crates.
pub(in crate::bench) fn cargo(cluster: &mut Cluster, report: &mut Report) -> Result<()> {
    let project = Project::create(cluster, "workspace")?;
    let mut runs = Runs::new(&project, WORKSPACE);
    let peers = Peers::none(cluster);
    runs.warm_up(&peers, "cargo build --quiet --offline -j2 -p part1 -p part2")?;
    runs.warm(report, &peers, [Bar::AtMost(0.8), Bar::Shown]);
    Ok(())
}

/// Builds that cannot gain from another node.
pub(in crate::bench) fn small(cluster: &mut Cluster, report: &mut Report) -> Result<()> {
    let project = Project::create(cluster, "zlib")?;
    println!("Building it once.");
    project.run("make -s libz.a")?;
    for build in SMALL {
        let bars = [Bar::AtMost(1.1), Bar::Shown];
        Runs::new(&project, build).warm(report, &Peers::none(cluster), bars);
    }
    Ok(())
}
