//! Jobs whose home moves, and checks of their state.

use anyhow::{ensure, Context, Result};
use serde_json::Value;

use super::cluster::{as_user, eventually, Cluster, PROGRAMS, SOON};
use super::nfs::{with_nfs, SHARED};
use crate::place;

/// The NFS server, which no scenario here switches off.
pub(crate) const SERVER: usize = 3;

/// A job that runs `worker.py`.
pub(crate) struct Worker(pub(crate) u32);

impl Worker {
    /// Starts it on node1 after the shell commands in `setup`, and waits until it works.
    pub(crate) fn start(cluster: &Cluster, options: &str, setup: &str) -> Result<Self> {
        let script = place::repo().join("qemu-testbed/scenario/home/worker.py");
        cluster.push(SERVER, &script, "/srv/shared/worker.py")?;
        let command = format!("{setup} exec python3 -S worker.py $(mktemp -u -p {SHARED})");
        let job =
            cluster.run(1, &format!("--portable --cwd {SHARED} {options} -- sh -c '{command}'"))?;
        Self(job).works(cluster).map(|()| Self(job))
    }

    /// Waits until its log has grown.
    pub(crate) fn works(&self, cluster: &Cluster) -> Result<()> {
        let last = || -> Result<u64> {
            let line = cluster.sh(SERVER, &format!("clusterctl job logs -n 1 {}", self.0))?;
            let line = line.lines().last().unwrap_or("0");
            line.parse().with_context(|| format!("the worker has printed: {line}"))
        };
        let before = last()?;
        eventually("the worker's log to grow", SOON, || Ok((last()? > before + 1).then_some(())))
    }

    /// Stops it, and checks its verdict, its exit status and its whole log.
    pub(crate) fn finish(self, cluster: &Cluster) -> Result<()> {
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
pub(crate) fn field(cluster: &Cluster, job: u32, name: &str) -> Result<Value> {
    Ok(cluster.json(SERVER, &format!("job show {job}"))?[name].clone())
}

/// Moves a job's home as its user, and checks that the old one has nothing left of it.
pub(crate) fn move_home(cluster: &Cluster, job: u32, from: usize, to: usize) -> Result<()> {
    println!("{}", cluster.sh(2, &as_user(&format!("clusterctl job move {job} --to node{to}")))?);
    ensure!(field(cluster, job, "home")? == format!("node{to}"), "job {job} is not at node{to}");
    has_nothing_of(cluster, from, job)
}

pub(crate) fn has_nothing_of(cluster: &Cluster, node: usize, job: u32) -> Result<()> {
    let list =
        format!("find /run/holon/jobs /var/log/holon -name '{job}.*' -o -name job-{job}.out");
    eventually(&format!("node{node} to forget job {job}"), SOON, || {
        Ok(cluster.sh(node, &list)?.is_empty().then_some(()))
    })
}

pub(crate) fn move_and_return(cluster: &mut Cluster) -> Result<()> {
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

const DIGEST: &str = "sha256sum $(sort targets) | sha256sum";

/// The sources for a [`Build`]. Creating them takes longer than that does.
pub(crate) struct Project<'a> {
    dir: &'a str,
    expected: String,
}

impl<'a> Project<'a> {
    pub(crate) fn shared(cluster: &Cluster) -> Result<Self> {
        Self::create(cluster, SHARED, 20)
    }

    /// `seconds` is the CPU time of a build.
    fn create(cluster: &Cluster, dir: &'a str, seconds: u32) -> Result<Self> {
        let prepare = format!(
            "cd {dir} && {PROGRAMS}/project project {seconds} && plain=$(mktemp -d) && \
             cp -r project/. $plain && cd $plain && make -j2 $(cat targets) >/dev/null && \
             {DIGEST} && rm -r $plain"
        );
        cluster.sh(1, &as_user(&prepare)).map(|expected| Self { dir, expected })
    }

    pub(crate) fn build(self, cluster: &Cluster, options: &str) -> Result<Build> {
        let Self { dir, expected } = self;
        let script = format!("make -j3 $(cat targets) >/dev/null && {DIGEST}");
        let words = format!("{options} --cwd {dir}/project -- sh -c '{script}'");
        let job = cluster.run(1, &words)?;
        cluster.find(1, job, "make").map(|_| Build { job, expected })
    }
}

/// A parallel build in a job.
pub(crate) struct Build {
    pub(crate) job: u32,
    /// The digest of what a build outside Holon has made.
    expected: String,
}

impl Build {
    /// Starts it on node1 as a portable job.
    pub(crate) fn start(cluster: &Cluster) -> Result<Self> {
        Project::shared(cluster)?.build(cluster, "--portable")
    }

    pub(crate) fn start_in(
        cluster: &Cluster,
        dir: &str,
        options: &str,
        seconds: u32,
    ) -> Result<Self> {
        Project::create(cluster, dir, seconds)?.build(cluster, options)
    }

    /// Waits for its end, and checks its result and that its home has moved.
    pub(crate) fn finish(self, cluster: &Cluster) -> Result<()> {
        let Self { job, expected } = self;
        let line = format!("clusterctl job wait {job}; clusterctl job logs {job}");
        let log = cluster.sh(SERVER, &line)?;
        ensure!(Some(&*log) == expected.lines().last(), "the build has printed: {log}");
        ensure!(field(cluster, job, "moves")? != 0, "the build had ended before the drain");
        Ok(())
    }
}

/// Waits until `ps` shows that a process of the job waits for node1, and returns that wait.
pub(crate) fn waits(cluster: &Cluster, job: u32) -> Result<Value> {
    eventually("a process to wait for node1", SOON, || {
        let list = cluster.json(SERVER, "ps")?;
        let rows = list["items"].as_array().into_iter().flatten().filter(|row| row["job"] == job);
        Ok(rows.map(|row| row["waits_for"].clone()).find(|it| it["node"] == "node1"))
    })
}

pub(crate) fn returns(cluster: &Cluster, job: u32) -> Result<()> {
    eventually(&format!("job {job} to return"), 2 * SOON, || {
        Ok((field(cluster, job, "home")? == "node1").then_some(()))
    })
}

pub(crate) fn is_cleaned_up(cluster: &Cluster) -> Result<()> {
    let list =
        "cd /var/lib/holon; find placeholders mounts temporary /var/cache/holon -mindepth 1 \
                2>/dev/null; true";
    (1..=cluster.len()).try_for_each(|node| {
        eventually(&format!("node{node} to remove the files of displaced jobs"), SOON, || {
            Ok(cluster.sh(node, list)?.is_empty().then_some(()))
        })
    })
}
