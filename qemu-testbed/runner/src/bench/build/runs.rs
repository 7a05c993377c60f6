//! Times a build on each side, and checks what it has produced.

use std::io::Write;

use anyhow::{ensure, Context, Result};

use super::activity::Activity;
use super::peers::Peers;
use crate::bench::guests::{self, SCRIPTS};
use crate::bench::options;
use crate::bench::report::{Bar, Report};
use crate::bench::turns::{Measured, Side, Turns};
use crate::support::cluster::Cluster;

/// The local build comes first, because the others must produce what it did.
const SIDES: [Side; 2] = [Side::Alone, Side::Job];
const TO_FASTEST_PEER: Bar = Bar::AtMost(0.85);
const TO_HALVES: Bar = Bar::AtMost(1.1);
/// For the instructions of all nodes together.
const ALL_TO_ONE_NODE: Bar = Bar::AtMost(1.08);
/// The bytes that node2 receives during the first build, divided by the size of the sources.
const RECEIVED_TO_SOURCES: Bar = Bar::AtMost(1.5);

/// A source tree of the ordinary user on node1.
pub(super) struct Project<'a> {
    cluster: &'a Cluster,
    pub(super) dir: String,
    source_bytes: u64,
}

impl<'a> Project<'a> {
    /// Creates one of the projects of `projects.sh`.
    pub(super) fn create(cluster: &'a Cluster, kind: &str) -> Result<Self> {
        println!("Creating the project.");
        let dir = format!("/home/user/{kind}");
        let size = guests::run(cluster, &format!("sh {SCRIPTS}/projects.sh {kind} {dir}"))?;
        let source_bytes =
            size.trim().parse().with_context(|| format!("projects.sh printed {size}"))?;
        println!("Its sources have {source_bytes} bytes.");
        Ok(Self { cluster, dir, source_bytes })
    }

    /// Gives node2 a copy of its own, as it is now.
    pub(super) fn copy_to_node2(&self) -> Result<()> {
        const ARCHIVE: &str = "/var/tmp/project.tar.base64";
        let (mut file, dir) = (tempfile::NamedTempFile::new()?, &self.dir);
        writeln!(file, "{}", self.cluster.sh(1, &format!("tar -cP {dir} | base64"))?)?;
        self.cluster.push(2, file.path(), ARCHIVE)?;
        self.cluster.sh(2, &format!("rm -rf {dir} && base64 -d {ARCHIVE} | tar -xP")).map(drop)
    }

    /// Runs a shell line in its directory.
    pub(super) fn run(&self, line: &str) -> Result<String> {
        guests::run(self.cluster, &format!("cd {} && {line}", self.dir))
    }
}

/// A build, as shell text that runs in its project's directory.
pub(super) struct Build {
    pub name: &'static str,
    /// Establishes the state from which the build starts.
    pub reset: &'static str,
    /// A simple command. `$jobs` is the number of parallel jobs.
    pub command: &'static str,
    /// The files that the build produces.
    pub outputs: &'static str,
    /// The targets of `make` for each node in a split by hand, which take about equally long.
    pub halves: Option<[&'static str; 2]>,
}

/// The runs of one build.
pub(super) struct Runs<'a> {
    project: &'a Project<'a>,
    build: Build,
    /// The checksums of the outputs of the first local build.
    expected: Option<String>,
}

impl<'a> Runs<'a> {
    pub(super) fn new(project: &'a Project<'a>, build: Build) -> Self {
        Self { project, build, expected: None }
    }

    /// Compares the first job since boot with a local build. Both start with empty page caches, so
    /// both read the compiler and the headers from a disk.
    pub(super) fn cold(&mut self, report: &mut Report, bar: Bar) {
        let (cluster, name) = (self.project.cluster, self.build.name);
        let mut first_job = None;
        let load = format!("{name}, first after boot");
        let turns = Turns::take_rounds(cluster, &load, &SIDES, 1, |side, _| {
            self.project.run(self.build.reset)?;
            for node in 1..=cluster.len() {
                cluster.sh(node, "sync && echo 3 >/proc/sys/vm/drop_caches")?;
            }
            let read = cluster.sh(2, "cat /proc/sys/holon/tree/read_bytes")?;
            ensure!(read == "0", "node2 is not cold: it has read {read} bytes from a home");
            let (measured, activity) = self.measure(side, side.job())?;
            first_job = (side == Side::Job).then_some(activity);
            Ok(measured)
        });
        turns.compare(report, Side::Alone, bar);
        let Some(activity) = first_job else { return };
        let sources = self.project.source_bytes;
        for (what, bytes, bar) in [
            ("received by node2", activity.received_bytes(), RECEIVED_TO_SOURCES),
            ("of files read by node2", activity.read_bytes(), Bar::Shown),
        ] {
            println!("  {bytes} bytes {what}, for {sources} bytes of sources");
            let ratio = bytes as f64 / sources as f64;
            report.value(&format!("{name}, first: bytes {what} to sources"), ratio, bar);
        }
    }

    /// Has Holon and each peer compile one file on each node, which fills the caches.
    pub(super) fn warm_up(&self, peers: &Peers<'_>, command: &str) -> Result<()> {
        println!("Warming up.");
        let run = |prefix: &str| {
            self.project.run(&format!("{} && {prefix} {command}", self.build.reset)).map(drop)
        };
        for side in peers.sides() {
            // The measurement reports a peer that does not work.
            let _ = run(&Peers::prefix(side));
        }
        run(Side::Job.job())
    }

    /// Lets all sides take turns. The bars are for the ratios to one node: of the time, and of the
    /// busiest node's instructions.
    pub(super) fn warm(&mut self, report: &mut Report, peers: &Peers<'_>, [time, work]: [Bar; 2]) {
        let halves = self.build.halves.map(|_| Side::Halves);
        let sides: Vec<_> = SIDES.into_iter().chain(halves).chain(peers.sides()).collect();
        let turns = Turns::take(self.project.cluster, self.build.name, &sides, |side, _| {
            self.project.run(self.build.reset)?;
            match (side, self.build.halves) {
                (Side::Halves, Some(halves)) => self.measure_halves(halves),
                (Side::Alone | Side::Job, _) => Ok(self.measure(side, side.job())?.0),
                _ => peers.measure(side, |prefix| Ok(self.measure(side, prefix)?.0)),
            }
        });
        turns.compare_with_work(report, Side::Alone, time, [work, ALL_TO_ONE_NODE]);
        halves.into_iter().for_each(|side| turns.compare(report, side, TO_HALVES));
        turns.compare_with_schedulers(report, TO_FASTEST_PEER);
    }

    /// Each node compiles its half in its own copy. Nothing is linked, and no file is sent.
    fn measure_halves(&self, halves: [&str; 2]) -> Result<Measured> {
        let Project { cluster, dir, .. } = self.project;
        guests::run_on(cluster, 2, &format!("cd {dir} && {}", self.build.reset))?;
        guests::timed_on_both(cluster, halves.map(|it| format!("cd {dir} && make -s {it}")))
    }

    /// Runs the build once, with `prefix` before its command.
    fn measure(&mut self, side: Side, prefix: &str) -> Result<(Measured, Activity)> {
        let Project { cluster, dir, .. } = self.project;
        let (jobs, command) = (jobs(cluster, side), self.build.command);
        let line = format!("cd {dir} && jobs={jobs} && {prefix} {command}");
        let mut measured = Measured::new(0.0, []);
        let activity = Activity::during(cluster, || {
            let timed = guests::timed(cluster, &line)?;
            (measured.figure, measured.work) = (timed.figure, timed.work);
            Ok(timed.figure)
        })?;
        measured.detail = format!("  {}", activity.busy());
        let sums = cluster.sh(1, &format!("cd {dir} && sha256sum {}", self.build.outputs))?;
        if side == Side::Alone || options::holon_only() {
            self.expected.get_or_insert_with(|| sums.clone());
        }
        let expected = self.expected.as_ref().context("there is no local build to compare with")?;
        if sums != *expected {
            // Only Holon promises the same bytes.
            ensure!(
                !SIDES.contains(&side),
                "the outputs are\n{sums}\nbut those of the first local build were\n{expected}"
            );
            measured.detail += ", other bytes than a local build";
        }
        if side == Side::Job {
            measured.detail += &activity.counters();
        }
        Ok((measured, activity))
    }
}

/// One job for each CPU. Under emulation, two compilers that share a CPU take far longer than one
/// after the other, whichever tool has started them.
fn jobs(cluster: &Cluster, side: Side) -> usize {
    match side {
        Side::Alone => 1,
        _ => cluster.len(),
    }
}
