//! Runs `ledger.py`, which appends to, overwrites, renames and deletes files, and compares its
//! results with those of an undisturbed run.

use anyhow::{ensure, Result};
use serde_json::Value;

use super::cluster::{as_user, eventually, Cluster, SOON};
use crate::place;

const DIGEST: &str = "find . -type f | sort | xargs md5sum";

/// A directory of the ordinary user that contains the program.
pub(crate) struct Ledger {
    pub(crate) directory: String,
    steps: u32,
    /// What the undisturbed run has printed.
    pub(crate) output: String,
    files: String,
}

impl Ledger {
    /// Creates the directory on one node, and runs the program in a copy of it without Holon.
    pub(crate) fn new(cluster: &Cluster, node: usize, name: &str, steps: u32) -> Result<Self> {
        let script = place::repo().join("qemu-testbed/scenario/checkpoint/ledger.py");
        cluster.push(node, &script, "/var/tmp/ledger.py")?;
        let directory = format!("/home/user/{name}");
        let line = format!(
            "rm -rf {name} {name}.plain && mkdir {name} && cp /var/tmp/ledger.py {name} && \
             sync -f {name} && cp -r {name} {name}.plain && \
             cd {name}.plain && python3 -S ledger.py {steps}"
        );
        let output = cluster.sh(node, &as_user(&line))?;
        let files = cluster.sh(node, &format!("cd {directory}.plain && {DIGEST}"))?;
        Ok(Self { directory, steps, output, files })
    }

    /// The command line. The program waits for [`Self::finish`] before its last step.
    pub(crate) fn command(&self) -> String {
        format!("python3 -S ledger.py {0} 0.25 {0}", self.steps)
    }

    /// Lets the job end, and returns its output.
    pub(crate) fn finish(cluster: &Cluster, node: usize, job: u32) -> Result<String> {
        // Until its first step, the signal would kill the program.
        reaches(cluster, node, job, 1)?;
        let end = format!("clusterctl job kill {job} -s USR1 && clusterctl job wait {job}");
        cluster.sh(node, &as_user(&end))?;
        cluster.sh(node, &format!("clusterctl job logs {job}"))
    }

    /// Waits until a directory has the files of the undisturbed run, and no others.
    pub(crate) fn has_results(&self, cluster: &Cluster, node: usize, path: &str) -> Result<()> {
        let mut found = String::new();
        let waited = eventually("the results", SOON, || {
            found = cluster.sh(node, &format!("cd {path} && {DIGEST}; true"))?;
            let jobs = cluster.sh(node, "clusterctl job list -a -o json")?;
            let is_result = |line: &&str| {
                self.files.lines().any(|it| it == *line) || !self.is_leftover(line, &jobs)
            };
            Ok(found.lines().filter(is_result).eq(self.files.lines()).then_some(()))
        });
        ensure!(waited.is_ok(), "{path} on node{node} has\n{found}\ninstead of\n{}", self.files);
        Ok(())
    }

    /// Whether the list of `jobs` says that the file in this line of a digest was left alone.
    fn is_leftover(&self, line: &str, jobs: &str) -> bool {
        let list: Value = serde_json::from_str(jobs).unwrap_or_default();
        let all = list["items"].as_array().into_iter().flatten();
        let carried = all.filter_map(|job| job["carried"].as_array()).flatten();
        let own = carried.filter(|it| it["path"] == *self.directory);
        let notes = own.filter_map(|it| it["changes"].as_str()).flat_map(|it| it.split("; "));
        let mut names =
            notes.filter(|it| it.contains("left alone")).flat_map(|it| it.split(['(', ',', ')']));
        names.any(|name| line.ends_with(&format!(" ./{}", name.trim())))
    }
}

/// Waits until the program has done a step.
pub(crate) fn reaches(cluster: &Cluster, node: usize, job: u32, step: usize) -> Result<()> {
    eventually(&format!("job {job} to reach step {step}"), 2 * SOON, || {
        let log = cluster.sh(node, &format!("clusterctl job logs {job}"))?;
        Ok((log.lines().count() >= step).then_some(()))
    })
}

/// Waits until a job runs, is protected, and has a row in `job show` that passes a test.
pub(crate) fn is_protected(
    cluster: &Cluster,
    node: usize,
    job: u32,
    test: impl Fn(&Value) -> bool,
) -> Result<Value> {
    is_protected_in(cluster, node, job, "running", test)
}

/// Like [`is_protected`], for a job in this state.
pub(crate) fn is_protected_in(
    cluster: &Cluster,
    node: usize,
    job: u32,
    state: &str,
    test: impl Fn(&Value) -> bool,
) -> Result<Value> {
    let mut row = Value::Null;
    // After a takeover, the new replica's node first has to store a whole installation.
    let waited = eventually(&format!("job {job} to be protected"), 5 * SOON, || {
        row = cluster.json(node, &format!("job show {job}"))?;
        ensure!(row["state"] != "lost" && row["state"] != "ended", "job {job} is over");
        Ok((row["state"] == state && row["unprotected"].is_null() && test(&row)).then_some(()))
    });
    if let Err(error) = waited {
        let events = cluster.sh(node, "clusterctl events | tail -n 20")?;
        return Err(error.context(format!("{row}\n{events}")));
    }
    Ok(row)
}

/// Waits for a checkpoint that was begun after the program's first steps.
pub(crate) fn has_saved_work(cluster: &Cluster, node: usize, job: u32) -> Result<Value> {
    let number = |row: &Value| row["checkpoint"]["number"].as_u64().unwrap_or(0);
    reaches(cluster, node, job, 2)?;
    let before = number(&cluster.json(node, &format!("job show {job}"))?);
    is_protected(cluster, node, job, |row| number(row) > before + 1)
}
