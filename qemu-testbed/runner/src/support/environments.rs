//! Jobs whose software is in an environment in the user's home on node1, and whose data is behind
//! symbolic links. Each runs `steps.py`, and has to print what the plain command does.

use anyhow::{ensure, Context, Result};

use super::cluster::{as_user, eventually, Cluster, SOON};
use super::ledger::reaches;
use crate::image::conda;
use crate::place;

/// Where node1 has the scripts of `qemu-testbed/scenario/software`.
const SCRIPTS: &str = "/var/tmp/software";
/// The node that stays up, from which the jobs are watched.
pub(crate) const OBSERVER: usize = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Environment {
    Virtual,
    /// A large virtual environment in the working directory.
    Inside,
    Conda,
    /// What `pip install --user` leaves.
    UserSite,
    System,
}

impl Environment {
    pub(crate) fn install(self, cluster: &Cluster) -> Result<()> {
        let line = match self {
            Self::Virtual => format!("sh {SCRIPTS}/install.sh venv"),
            Self::UserSite => format!("sh {SCRIPTS}/install.sh user"),
            Self::Conda => {
                cluster.push(1, &conda::ensure()?, &format!("{SCRIPTS}/conda.deb"))?;
                format!("dpkg-deb -x {SCRIPTS}/conda.deb {}", conda::PREFIX)
            }
            Self::Inside | Self::System => return Ok(()),
        };
        cluster.sh(1, &as_user(&line)).map(drop)
    }

    /// The shell command that activates it, its program, and the directory of its modules.
    fn parts(self) -> (&'static str, &'static str, &'static str) {
        const CONDA: &str = "export CONDA_PREFIX=~/conda CONDA_SHLVL=1 PATH=~/conda/bin:$PATH";
        match self {
            Self::Virtual => (". ~/venv/bin/activate", "report", "/home/user/venv/lib/"),
            Self::Inside => (". .venv/bin/activate", "report", "/.venv/lib/"),
            Self::Conda => (CONDA, "zstd", "/home/user/conda/lib/"),
            Self::UserSite => (":", "report", "/home/user/.local/lib/"),
            Self::System => (":", "tar", "/usr/lib/"),
        }
    }
}

/// For `Scenario::prepared_by`.
pub(crate) fn build_conda() -> Result<()> {
    conda::ensure().map(drop)
}

/// Gives node1 the scripts, an older `six` in the system, and `~/disk`, a link to `/srv/disk`.
pub(crate) fn set_up(cluster: &Cluster, environments: &[Environment]) -> Result<()> {
    cluster.push(1, &place::repo().join("qemu-testbed/scenario/software"), "/var/tmp")?;
    let line = "echo \"__version__ = '1.0'\" >/usr/lib/python3/dist-packages/six.py && \
                install -d -o user -g user /srv/disk && ln -sfT /srv/disk ~user/disk";
    cluster.sh(1, line)?;
    environments.iter().try_for_each(|it| it.install(cluster))
}

/// Gives node1, which may be off, a fresh disk. The jobs' results are not written back to that.
pub(crate) fn start_over(cluster: &mut Cluster, jobs: &[u32]) -> Result<()> {
    for job in jobs {
        // This fails if a job has left no copy.
        cluster.capture(OBSERVER, &format!("clusterctl job fetch --discard {job}"))?;
    }
    if cluster.instance().ssh(1).is_ok() {
        cluster.kill(1)?;
    }
    cluster.start(1)?;
    cluster.sh(1, "clusterctl uncordon node1").map(drop)
}

/// A working directory with `steps.py` and `data`, and what the plain command prints there.
pub(crate) struct Project {
    /// The shell commands before the job's.
    enter: String,
    arguments: String,
    expected: String,
}

impl Project {
    /// `data` is a link that leads through `~/disk`. The script takes a step for each module.
    pub(crate) fn new(
        cluster: &Cluster,
        name: &str,
        environment: Environment,
        modules: &str,
    ) -> Result<Self> {
        let (activate, program, library) = environment.parts();
        let (enter, arguments) =
            (format!("cd {name} && {activate}"), format!("{program} {modules}"));
        let install = match environment {
            Environment::Inside => format!("env -C {name} sh {SCRIPTS}/install.sh inside"),
            _ => ":".into(),
        };
        let line = format!(
            "rm -rf {name} disk/{name} && mkdir {name} disk/{name} && \
             seq 10 >disk/{name}/a.txt && seq 11 100 >disk/{name}/b.txt && \
             ln -s ~/disk/{name} {name}/data && cp {SCRIPTS}/steps.py {name} && \
             {install} && {enter} && python3 steps.py now {arguments} && sync"
        );
        let expected = cluster.sh(1, &as_user(&line))?;
        println!("{name}: {expected}");
        let is_right = expected.contains("total=5050") && expected.contains(library);
        ensure!(is_right, "the plain command has not used its data and {library}");
        Ok(Self { enter, arguments, expected })
    }

    /// Starts a job on node1, and waits until it is ready for its first step.
    pub(crate) fn start(&self, cluster: &Cluster, options: &str) -> Result<Job> {
        let Self { enter, arguments, expected } = self;
        let line = format!(
            "{enter} && clusterctl run {options} -- python3 steps.py signalled {arguments}"
        );
        let output = cluster.capture(1, &as_user(&line))?;
        print!("{}", String::from_utf8_lossy(&output.stderr));
        let number = String::from_utf8_lossy(&output.stdout).trim().parse();
        let number = number.with_context(|| format!("`{line}` gave {output:?}"))?;
        reaches(cluster, 1, number, 1).with_context(|| describe(cluster, number))?;
        Ok(Job { number, expected: expected.clone() })
    }
}

pub(crate) struct Job {
    pub number: u32,
    expected: String,
}

impl Job {
    /// Lets it take a step that is not its last.
    pub(crate) fn step(&self, cluster: &Cluster) -> Result<()> {
        let job = self.number;
        let line = format!("clusterctl job logs {job} && clusterctl job kill -s USR1 {job} >&2");
        let done = cluster.sh(OBSERVER, &line)?.lines().count();
        reaches(cluster, OBSERVER, job, done + 1).with_context(|| describe(cluster, job))?;
        let log = cluster.sh(OBSERVER, &format!("clusterctl job logs {job}"))?;
        ensure!(self.expected.starts_with(&log), "a wrong step: {}", describe(cluster, job));
        Ok(())
    }

    /// Lets it take its last step, and compares its whole output.
    pub(crate) fn finish(&self, cluster: &Cluster) -> Result<()> {
        finish(cluster, self.number, &self.expected)
    }
}

/// Sends SIGUSR1 to a job, which must then succeed with this output, and have missed no file.
pub(crate) fn finish(cluster: &Cluster, job: u32, expected: &str) -> Result<()> {
    let end =
        format!("clusterctl job kill -s USR1 {job} && clusterctl job wait --timeout 3m {job}");
    let waited = cluster.capture(OBSERVER, &as_user(&end))?;
    let log = cluster.sh(OBSERVER, &format!("clusterctl job logs {job}"))?;
    ensure!(
        waited.status.success() && log == expected,
        "job {job} should print\n{expected}\n{waited:?}\n{}",
        describe(cluster, job)
    );
    let missed = cluster.json(OBSERVER, &format!("job show {job}"))?["unavailable"].take();
    ensure!(missed.as_array().is_none_or(Vec::is_empty), "job {job} has missed {missed}");
    Ok(())
}

/// Waits until a job is protected by a checkpoint that was taken after this call. Its replica's
/// node may first have to fetch a whole installation.
pub(crate) fn protect(cluster: &Cluster, job: u32) -> Result<serde_json::Value> {
    let mut is_taken = false;
    let row = eventually(&format!("job {job} to be protected"), 5 * SOON, || {
        let row = cluster.json(OBSERVER, &format!("job show {job}"))?;
        ensure!(row["state"] == "running", "job {job} does not run");
        if !row["unprotected"].is_null() {
            return Ok(None);
        }
        if std::mem::replace(&mut is_taken, true) {
            return Ok(Some(row));
        }
        cluster.sh(OBSERVER, &format!("clusterctl checkpoint {job}")).map(|_| None)
    });
    row.with_context(|| describe(cluster, job))
}

/// Waits until a job runs again after the power cut of node1, and returns its home.
pub(crate) fn is_restored(cluster: &Cluster, job: u32) -> Result<String> {
    let home = eventually(&format!("job {job} to be restored"), 3 * SOON, || {
        let row = cluster.json(OBSERVER, &format!("job show {job}"))?;
        ensure!(row["state"] != "lost" && row["state"] != "ended", "job {job} is over");
        let is_back = row["state"] == "running" && row["restarts"] == 1;
        Ok(row["home"].as_str().filter(|it| is_back && *it != "node1").map(str::to_owned))
    });
    let home = home.with_context(|| describe(cluster, job))?;
    // The record names the new home before that has restored the processes.
    eventually(&format!("the processes of job {job}"), SOON, || {
        let list = cluster.json(OBSERVER, "ps")?;
        let mut rows = list["items"].as_array().into_iter().flatten();
        Ok(rows.any(|it| it["job"] == job && it["state"] == "sleeping").then_some(()))
    })
    .with_context(|| describe(cluster, job))?;
    Ok(home)
}

/// Drains node1, which has to be safe to power off then.
pub(crate) fn drain(cluster: &Cluster) -> Result<()> {
    let said = cluster.sh(OBSERVER, "clusterctl drain node1 --timeout 10m 2>&1")?;
    println!("{said}");
    ensure!(said.contains("safe to power off: yes"), "node1 is not drained");
    Ok(())
}

/// What explains a failure.
pub(crate) fn describe(cluster: &Cluster, job: u32) -> String {
    let line = format!(
        "clusterctl job logs {job}; clusterctl job show {job}; clusterctl ps; \
         clusterctl events | tail -n 25; true"
    );
    cluster.sh(OBSERVER, &line).unwrap_or_else(|error| error.to_string())
}
