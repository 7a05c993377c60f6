//! The home of a job moves, and the job does not notice.

mod displaced;
mod failures;
mod files;
mod libraries;
mod refusals;
mod upgrade;

use anyhow::{ensure, Context, Result};

use super::cluster::{as_user, eventually, Cluster, PROGRAMS, SOON};
use super::files::script_on;
use super::shared::{with_nfs, SHARED};
use super::{long, quick, Scenario};
use crate::place;

pub(super) const ALL: &[Scenario] = &[
    quick("home-move", move_and_return),
    quick("home-displaced-return", |cluster| with_nfs(cluster, SERVER, displaced::round_trip)),
    long("home-displaced-limits", displaced::limits),
    long("home-displaced-interrupted", displaced::interrupted),
    long("home-displaced-power-cut", |cluster| with_nfs(cluster, SERVER, displaced::power_cut)),
    long("home-refused", |cluster| with_nfs(cluster, SERVER, refusals::all)),
    long("home-files", |cluster| with_nfs(cluster, SERVER, files::all)),
    long("home-libraries", |cluster| with_nfs(cluster, SERVER, libraries::all)),
    long("home-terminal", |cluster| play(cluster, "job_control streams output refused pager")),
    long("home-address", |cluster| play(cluster, "address")),
    long("home-upgrade", upgrade::each_node),
    long("home-drain", |cluster| with_nfs(cluster, SERVER, drain)),
    long("home-daemon-killed", |cluster| with_nfs(cluster, SERVER, failures::daemons)),
    long("home-node-killed", |cluster| with_nfs(cluster, SERVER, failures::nodes)),
];

/// The NFS server, which no scenario here switches off.
const SERVER: usize = 3;

/// Runs cases of `portable.py`.
fn play(cluster: &mut Cluster, cases: &str) -> Result<()> {
    with_nfs(cluster, SERVER, |cluster| {
        let line = script_on(cluster, SERVER, &format!("portable.py {cases}"))?;
        cluster.sh(SERVER, &line).map(|said| println!("{said}"))
    })
}

/// A job that runs `worker.py`.
struct Worker(u32);

impl Worker {
    /// Starts it on node1 after the shell commands in `setup`, and waits until it works.
    fn start(cluster: &Cluster, options: &str, setup: &str) -> Result<Self> {
        let script = place::repo().join("qemu-testbed/scenario/homes/worker.py");
        cluster.push(SERVER, &script, "/srv/shared/worker.py")?;
        let command = format!("{setup} exec python3 -S worker.py $(mktemp -u -p {SHARED})");
        let job =
            cluster.run(1, &format!("--portable --cwd {SHARED} {options} -- sh -c '{command}'"))?;
        Self(job).works(cluster).map(|()| Self(job))
    }

    /// Waits until its log has grown.
    fn works(&self, cluster: &Cluster) -> Result<()> {
        let last = || -> Result<u64> {
            let line = cluster.sh(SERVER, &format!("clusterctl job logs -n 1 {}", self.0))?;
            let line = line.lines().last().unwrap_or("0");
            line.parse().with_context(|| format!("the worker has printed: {line}"))
        };
        let before = last()?;
        eventually("the worker's log to grow", SOON, || Ok((last()? > before + 1).then_some(())))
    }

    /// Stops it, and checks its verdict, its exit status and its whole log.
    fn finish(self, cluster: &Cluster) -> Result<()> {
        self.works(cluster)?;
        let job = self.0;
        let stop =
            format!("clusterctl job kill {job} -s USR1 >/dev/null; clusterctl job wait {job}");
        let status = cluster.capture(SERVER, &stop)?.status.code();
        let log = cluster.sh(SERVER, &format!("clusterctl job logs {job}"))?;
        let expected =
            (1..log.lines().count()).map(|number| number.to_string()).chain(["ok".into()]);
        ensure!(status == Some(7) && log.lines().eq(expected), "status {status:?}, log: {log}");
        Ok(())
    }
}

/// A field of a job, as the NFS server's node knows it.
fn field(cluster: &Cluster, job: u32, name: &str) -> Result<serde_json::Value> {
    Ok(cluster.json(SERVER, &format!("job show {job}"))?[name].clone())
}

/// Moves a job's home as its user, and checks that the old one has nothing left of it.
fn move_home(cluster: &Cluster, job: u32, from: usize, to: usize) -> Result<()> {
    println!("{}", cluster.sh(2, &as_user(&format!("clusterctl job move {job} --to node{to}")))?);
    ensure!(field(cluster, job, "home")? == format!("node{to}"), "job {job} is not at node{to}");
    has_nothing_of(cluster, from, job)
}

fn has_nothing_of(cluster: &Cluster, node: usize, job: u32) -> Result<()> {
    let list =
        format!("find /run/holon/jobs /var/log/holon -name '{job}.*' -o -name job-{job}.out");
    eventually(&format!("node{node} to forget job {job}"), SOON, || {
        Ok(cluster.sh(node, &list)?.is_empty().then_some(()))
    })
}

pub(super) fn move_and_return(cluster: &mut Cluster) -> Result<()> {
    with_nfs(cluster, SERVER, tour)
}

/// A restartable job gets a new home, sends a process to its old one, and returns there.
fn tour(cluster: &mut Cluster) -> Result<()> {
    let worker = Worker::start(cluster, "--restart exec", "")?;
    let job = worker.0;
    let follower = cluster.begin(1, &format!("clusterctl job logs -f {job}"))?;
    move_home(cluster, job, 1, 2)?;
    worker.works(cluster)?;
    cluster.migrate(&cluster.find(2, job, "cat")?, 1)?;
    worker.works(cluster)?;
    move_home(cluster, job, 2, 1)?;
    let counts = (field(cluster, job, "moves")?, field(cluster, job, "restarts")?);
    ensure!(counts == (2.into(), 0.into()), "moves and restarts: {counts:?}");
    worker.finish(cluster)?;
    let (followed, log) =
        (follower.finish()?.stdout, cluster.sh(1, &format!("clusterctl job logs {job}"))?);
    ensure!(
        String::from_utf8_lossy(&followed).trim_end() == log,
        "`job logs -f` printed another log"
    );
    Ok(())
}

/// A parallel build in a job.
struct Build {
    job: u32,
    /// The digest of what a build outside Holon has made.
    expected: String,
}

impl Build {
    /// Starts it on node1 as a portable job.
    fn start(cluster: &Cluster) -> Result<Self> {
        Self::start_in(cluster, SHARED, "--portable", 40)
    }

    fn start_in(cluster: &Cluster, dir: &str, options: &str, files: u32) -> Result<Self> {
        const DIGEST: &str = "sha256sum $(sort targets) | sha256sum";
        let prepare = format!(
            "cd {dir} && {PROGRAMS}/project project {files} && cp -a project local && \
             cd local && make -j2 $(cat targets) >/dev/null && {DIGEST}"
        );
        let expected = cluster.sh(1, &as_user(&prepare))?;
        let script = format!("make -j3 $(cat targets) >/dev/null && {DIGEST}");
        let words = format!("{options} --cwd {dir}/project -- sh -c '{script}'");
        let job = cluster.run(1, &words)?;
        cluster.find(1, job, "make").map(|_| Self { job, expected })
    }

    /// Waits for its end, and checks its result and that its home has moved.
    fn finish(self, cluster: &Cluster) -> Result<()> {
        let Self { job, expected } = self;
        let line = format!("clusterctl job wait {job}; clusterctl job logs {job}");
        let log = cluster.sh(SERVER, &line)?;
        ensure!(Some(&*log) == expected.lines().last(), "the build has printed: {log}");
        ensure!(field(cluster, job, "moves")? != 0, "the build had ended before the drain");
        Ok(())
    }
}

/// node1 is drained and powered off under a worker and a parallel build that were started there.
fn drain(cluster: &mut Cluster) -> Result<()> {
    let worker = Worker::start(cluster, "", "")?;
    let build = Build::start(cluster)?;
    let expectation = cluster.sh(2, "clusterctl drain node1 --dry-run")?;
    ensure!(expectation.contains("expected: safe to power off: yes"), "{expectation}");
    println!("{}", cluster.sh(2, "clusterctl drain node1 2>&1")?);
    cluster.kill(1)?;
    cluster.sees_up(2, 2)?;
    worker.finish(cluster)?;
    build.finish(cluster)?;
    cluster.start(1)?;
    cluster.sh(2, "clusterctl uncordon node1").map(drop)
}
