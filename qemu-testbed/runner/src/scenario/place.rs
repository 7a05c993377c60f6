//! Scenarios for the default list of exec placement: when compilers leave their home, and under
//! which build tools. They count the programs that leave, so most of their jobs are not balanced.

use std::time::Duration;

use anyhow::{ensure, Result};

use crate::process::quote;
use crate::support::builds::FILL_HOME;
use crate::support::cluster::{as_user, eventually, Cluster, SOON};
use crate::support::packages::unpack;
use crate::support::resting::Resting;
use crate::support::scenario::{long, Scenario};

pub(crate) const ALL: &[Scenario] = &[
    long("place-by-need", by_need),
    long("place-lto", lto),
    long("place-cargo", cargo),
    long("place-ninja", ninja),
];

/// The time limit for a build under emulation.
const BUILD: Duration = Duration::from_secs(600);
const SOURCES: &str = "echo 'int f(int x) { return 3 * x; }' >a.c; \
    echo 'int f(int); int main(int n, char **v) { return f(n) - 3; }' >b.c";
/// Each compiler runs under `sh -c`, with one pipe as its standard output and error.
const NINJA: &str = "printf '%s\\n' 'rule cc' ' command = clang-19 -O1 -c $in -o $out' \
    'rule ld' ' command = clang-19 $in -o $out' 'build a.o: cc a.c' 'build b.o: cc b.c' \
    'build result: ld a.o b.o' >build.ninja";
/// A compiler that includes the named pipe `gate` waits until that is opened for writing.
const GATED: &str = "echo '#include \"gate\"' | tee -a a.c >>b.c; :>gate";

/// A directory with sources on node1, and the command that builds its file `result`.
struct Project {
    dir: &'static str,
    build: &'static str,
}

impl Project {
    /// Runs a command in the directory, outside any job.
    fn sh(&self, cluster: &Cluster, line: &str) -> Result<String> {
        let there = as_user(&format!("cd {} && {{ {line}; }}", self.dir));
        let output = cluster.capture_within(1, &there, BUILD)?;
        ensure!(output.status.success(), "`{line}`: {}", String::from_utf8_lossy(&output.stderr));
        Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
    }

    /// Creates the sources and builds them without Holon. Keeps the result as `wanted`, and removes
    /// everything else that the build has made.
    fn create(&self, cluster: &Cluster, sources: &str) -> Result<()> {
        let Self { dir, build } = self;
        cluster.sh(1, &as_user(&format!("rm -rf {dir}; mkdir {dir}")))?;
        self.sh(cluster, sources)?;
        self.sh(cluster, &format!("{build} && mv result wanted && rm -rf *.o target")).map(drop)
    }

    fn remove(&self, cluster: &Cluster) -> Result<()> {
        self.sh(cluster, "rm -r $PWD").map(drop)
    }

    fn start(&self, cluster: &Cluster, options: &str) -> Result<u32> {
        let Self { dir, build } = self;
        let script = format!("{FILL_HOME}; {{ {build}; }} >log 2>&1; echo $? >status; :>go; wait");
        cluster.run(1, &format!("{options} --cwd {dir} -- sh -c {}", quote(&script)))
    }

    /// Checks a build, and removes what would affect the next one.
    fn finish(&self, cluster: &Cluster, job: u32) -> Result<()> {
        cluster.ended(1, job, BUILD)?;
        let status = self.sh(cluster, "cat status log")?;
        ensure!(status.lines().next() == Some("0"), "the build failed: {status}");
        self.sh(cluster, "cmp result wanted >&2 && rm -f result *.o full* go status").map(drop)
    }

    /// Builds on a full home, and checks the result and the number of programs that have left.
    fn spreads(&self, cluster: &Cluster, options: &str, wanted: usize) -> Result<()> {
        let job = self.start(cluster, options)?;
        self.finish(cluster, job)?;
        let (placed, returned) =
            (count(cluster, job, "placed")?, count(cluster, job, "needs-home")?);
        ensure!(placed == wanted, "{placed} programs were placed instead of {wanted}");
        ensure!(returned == 0, "{returned} programs had to return home");
        Ok(())
    }

    /// Starts a build of gated sources, and returns its job and the nodes of its two compilers.
    fn start_gated(&self, cluster: &Cluster, compiler: &str) -> Result<(u32, Vec<String>)> {
        self.sh(cluster, "rm gate; mkfifo gate")?;
        let job = self.start(cluster, "--no-balance")?;
        let nodes = eventually("two compilers", SOON * 3, || {
            let mut all = cluster.processes(1)?;
            all.retain(|it| {
                let program = it.command.split(' ').next().unwrap_or_default();
                it.job == job && program.ends_with(compiler)
            });
            Ok((all.len() == 2).then(|| all.into_iter().map(|it| it.node).collect()))
        })?;
        Ok((job, nodes))
    }

    /// Replaces the named pipe by an empty file, and releases those who wait in its `open`.
    fn open_gate(&self, cluster: &Cluster, job: u32) -> Result<()> {
        self.sh(cluster, "ln gate pipe && :>empty && mv empty gate")?;
        eventually("the end of the build", BUILD, || {
            Ok(self.sh(cluster, ": <>pipe; test -e status").ok())
        })?;
        self.finish(cluster, job)
    }
}

fn count(cluster: &Cluster, job: u32, kind: &str) -> Result<usize> {
    let (prefix, events) = (format!("{job}."), cluster.events(1)?);
    let processes = events.into_iter().filter(|it| it.kind == kind).filter_map(|it| it.process);
    Ok(processes.filter(|id| id.starts_with(&prefix)).count())
}

/// Compilers that find a free CPU involve no other node. On a full home, `cc1` leaves and the
/// assembler stays.
fn by_need(cluster: &mut Cluster) -> Result<()> {
    let script = format!(
        "{SOURCES}; mkfifo next; make -s a.o b.o || echo failed; echo ready; read x <next; \
         {FILL_HOME}; gcc -c a.c -o c.o && cmp a.o c.o || echo failed; :>go; wait; echo ok"
    );
    let job = Resting::start_with(cluster, "--no-balance", &script)?;
    ensure!(count(cluster, job.job, "placed")? == 0, "a lone compiler was placed");
    for node in 2..=cluster.len() {
        let socket = format!("test -S /run/holon/jobs/{}.0.sock", job.job);
        ensure!(!cluster.capture(node, &socket)?.status.success(), "node{node} was prepared");
    }
    job.says("echo >next", "ok")?;
    let placed = count(cluster, job.job, "placed")?;
    ensure!(placed == 1, "{placed} programs left a full home, instead of cc1 alone");
    Ok(())
}

/// Two `cc1` and two LTRANS passes leave. The whole-program analysis stays.
fn lto(cluster: &mut Cluster) -> Result<()> {
    // The assembler runs four times, and would be placed if emulation made it slow enough.
    let build = "gcc -flto=2 -flto-partition=1to1 -frandom-seed=1 a.c b.c -o result";
    let project = Project { dir: "/home/user/lto", build };
    project.create(cluster, SOURCES)?;
    let job = project.start(cluster, "--no-balance")?;
    project.finish(cluster, job)?;
    let placed = count(cluster, job, "placed")?;
    ensure!((4..=5).contains(&placed), "{placed} programs were placed instead of 4 or 5");
    project.remove(cluster)
}

/// Two libraries, of which one uses the other's metadata, leave in a balanced job and stay away.
/// cargo's queries of rustc do not leave.
fn cargo(cluster: &mut Cluster) -> Result<()> {
    let sources = "mkdir -p src b/src; \
        package() { printf '[package]\\nname=\"%s\"\\nedition=\"2021\"\\n' $1; }; \
        package b >b/Cargo.toml; { package a; echo '[dependencies.b]'; echo 'path=\"b\"'; } \
        >Cargo.toml; echo 'pub fn f(x: u8) -> u8 { x / 3 }' >b/src/lib.rs; \
        echo 'pub fn g() -> u8 { b::f(7) }' >src/lib.rs";
    let build = "cargo build -q --offline --release -j2 && cat target/release/deps/*.rlib >result";
    let project = Project { dir: "/home/user/crates", build };
    project.create(cluster, sources)?;
    project.spreads(cluster, "--balance", 2)?;
    project.remove(cluster)
}

/// Both compilations leave. The query and the link stay. A second build loses a node.
fn ninja(cluster: &mut Cluster) -> Result<()> {
    unpack(cluster, "clang-19 ninja-build")?;
    let project = Project { dir: "/home/user/ninja", build: "clang-19 --version && ninja -j2" };
    project.create(cluster, &format!("{SOURCES}; {NINJA}; {GATED}"))?;
    project.spreads(cluster, "--no-balance", 2)?;
    node_killed(cluster, &Project { build: "ninja -j2", ..project })
}

/// A clang that is lost with its node runs again. Neither end of the pipe of `gcc -pipe` leaves a
/// full home, so the loss cannot affect that build.
fn node_killed(cluster: &mut Cluster, ninja: &Project) -> Result<()> {
    let build = "make -j2 CFLAGS=-pipe a.o b.o && cat a.o b.o >result";
    let piped = Project { dir: "/home/user/gcc-pipe", build };
    piped.create(cluster, &format!("{SOURCES}; {GATED}"))?;
    let (piped_job, nodes) = piped.start_gated(cluster, "/cc1")?;
    ensure!(nodes == ["node1"; 2], "the compilers of the pipeline run on {nodes:?}");
    let (job, _) = ninja.start_gated(cluster, "clang-19")?;
    let victim: usize = eventually("a compiler on another node", SOON, || {
        let away = cluster.processes(1)?.into_iter().find(|it| it.job == job && it.node != "node1");
        Ok(away.and_then(|it| it.node.trim_start_matches("node").parse().ok()))
    })?;

    cluster.kill(victim)?;
    piped.open_gate(cluster, piped_job)?;
    ensure!(count(cluster, piped_job, "placed")? == 0, "a program of the pipeline was placed");
    ninja.open_gate(cluster, job)?;
    ensure!(count(cluster, job, "placed-again")? > 0, "no lost compiler ran again");
    piped.remove(cluster)?;
    ninja.remove(cluster)?;
    cluster.start(victim)
}
