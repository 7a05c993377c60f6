//! The builds and the pool: ordinary jobs that repeat one computation until they are told to stop.
//!
//! Each of these jobs meets one fault, so a failure has to be explained by that fault.

use std::time::Duration;

use anyhow::{bail, ensure, Context, Result};
use serde_json::Value;

use super::plan::{Fault, Kind};
use super::SCRIPTS;
use crate::support::cluster::{as_user, eventually, Cluster, SOON};

/// The limit for one computation. Beside the other loads, an emulated build can take five minutes.
const RESULT_MAX: Duration = Duration::from_secs(15 * 60);
/// One in this many polls for a result also looks for the job's end. `job show` makes every node
/// list its processes, which takes CPU time from the job.
const POLLS_PER_ROW: u32 = 10;

/// A script, and what it prints after the number of each computation in an undisturbed run.
pub(crate) struct Program {
    command: &'static str,
    result: String,
}

impl Program {
    /// Runs it once without Holon.
    pub(crate) fn new(cluster: &Cluster, command: &'static str, arguments: &str) -> Result<Self> {
        let line = format!("{} && :>stop && {command} {arguments}", enter("soak-plain"));
        let said = cluster.sh(3, &as_user(&format!("{line} && rm -r ~/soak-plain")))?;
        let result = said.strip_prefix("result 1 ").filter(|it| !it.contains('\n'));
        let result = result.with_context(|| format!("`{command}` has printed:\n{said}"))?;
        Ok(Self { command, result: result.into() })
    }

    /// Starts it as a job in a new directory.
    pub(crate) fn start(&self, cluster: &Cluster, home: usize, arguments: &str) -> Result<Batch> {
        let run = format!("clusterctl run -d -- {} {arguments}", self.command);
        let line = format!("{} && pwd && {run}", enter("$(mktemp -u soak-XXXXXX)"));
        let said = cluster.sh(home, &as_user(&line))?;
        let (directory, job) = said.split_once('\n').unwrap_or_default();
        let job = job.parse().with_context(|| format!("`{run}` has printed {said:?}"))?;
        Ok(Batch { job, home, directory: directory.into(), result: self.result.clone() })
    }
}

fn enter(directory: &str) -> String {
    format!("mkdir {directory} && cd $_ && cp {SCRIPTS}/build.sh {SCRIPTS}/pool.py .")
}

fn results(log: &str) -> impl Iterator<Item = &str> {
    log.lines().filter(|line| line.starts_with("result "))
}

/// Counts the results in a log, unless one is wrong, missing or repeated.
fn counted(log: &str, result: &str) -> Option<usize> {
    results(log).try_fold(0, |before: usize, line| {
        let number = before + 1;
        (line == format!("result {number} {result}")).then_some(number)
    })
}

fn is_over(row: &Value) -> bool {
    row["state"] == "ended" || row["state"] == "lost"
}

/// How a job has ended. All of these are permitted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum End {
    Complete,
    ProcessLost,
    HomeLost,
}

pub(crate) struct Batch {
    pub(crate) job: u32,
    pub(crate) home: usize,
    directory: String,
    result: String,
}

impl Batch {
    fn row(&self, cluster: &Cluster) -> Result<Value> {
        cluster.json(self.home, &format!("job show {}", self.job))
    }

    fn log(&self, cluster: &Cluster) -> Result<String> {
        cluster.sh(self.home, &format!("clusterctl job logs {}", self.job))
    }

    /// How many results it has printed. Fails if they differ from those of an undisturbed run.
    pub(crate) fn count(&self, cluster: &Cluster) -> Result<usize> {
        let (log, Self { job, result, .. }) = (self.log(cluster)?, self);
        counted(&log, result).with_context(|| {
            format!("instead of numbered lines with {result:?}, job {job} has printed:\n{log}")
        })
    }

    /// Waits until it has printed more than `count` results, or has ended.
    pub(crate) fn goes_beyond(&self, cluster: &Cluster, count: usize) -> Result<()> {
        let mut polls: u32 = 0;
        eventually(&format!("a further result of job {}", self.job), RESULT_MAX, || {
            polls += 1;
            let has_more = self.count(cluster)? > count;
            let is_due = polls.is_multiple_of(POLLS_PER_ROW);
            Ok((has_more || is_due && is_over(&self.row(cluster)?)).then_some(()))
        })
    }

    /// Moves one of the pool's workers to its node. The balancer would not do for this, because it
    /// avoids the nodes that have failed.
    pub(crate) fn place_workers(&self, cluster: &Cluster, fault: &Fault) -> Result<()> {
        let (job, home) = (self.job, self.home);
        let main = eventually(&format!("the main process of job {job}"), SOON, || {
            Ok(self.row(cluster)?["main"].as_str().map(str::to_owned))
        })?;
        // This pin also holds the workers that are at home, or have yet to be forked.
        self.keep_on(cluster, &main, home)?;
        self.goes_beyond(cluster, 0)?;
        let all = cluster.processes(home)?;
        let mut workers = all.iter().filter(|it| it.job == job && it.id != main);
        let Some(worker) = workers.next() else {
            bail!("job {job} has no worker among {all:#?}\n{}", self.log(cluster)?)
        };
        self.keep_on(cluster, &worker.id, fault.worker_node)?;
        if !fault.spares_pool() {
            return cluster.sh(home, &format!("clusterctl unpin {main}")).map(drop);
        }
        // These have left before the pin, and may be on the failing node.
        let mut away = workers.filter(|it| it.node != format!("node{home}"));
        away.try_for_each(|it| self.keep_on(cluster, &it.id, home))
    }

    /// Pins one of its processes to a node.
    fn keep_on(&self, cluster: &Cluster, id: &str, to: usize) -> Result<()> {
        cluster.sh(self.home, &format!("clusterctl pin {id}"))?;
        let is_there = || -> Result<bool> {
            let process = cluster.alive(self.home, id)?;
            Ok(process.node == format!("node{to}") && process.state != "moving")
        };
        let mut moved = Ok(());
        let waited = eventually(&format!("{id} to move"), 2 * SOON, || {
            // The balancer may have begun a move before the pin, which `ps` need not show yet. A
            // request waits for that move, even if it is then refused as unnecessary.
            moved = cluster.migrate(id, to);
            Ok((moved.is_ok() || is_there()?).then_some(()))
        });
        waited.or_else(|error| moved.and(Err(error)))
    }

    /// Tells it to stop, once it is back from a drain of its home.
    pub(crate) fn stop(&self, cluster: &Cluster, fault: &Fault) -> Result<()> {
        if self.home == fault.node && !fault.kind.is_loss() {
            let mut row = Value::Null;
            let waited = eventually(&format!("job {} to return", self.job), 5 * SOON, || {
                row = self.row(cluster)?;
                let is_back = row["home"] == format!("node{}", self.home);
                Ok((is_back && row["moving_to"].is_null() || is_over(&row)).then_some(()))
            });
            waited.with_context(|| row.to_string())?;
        }
        // A power cut may have taken the directory along.
        let line = format!("mkdir -p {0} && :>{0}/stop", self.directory);
        cluster.sh(self.home, &line).map(drop)
    }

    /// Waits for its end, and checks its results. Returns their number too.
    pub(crate) fn finish(&self, cluster: &Cluster, fault: &Fault) -> Result<(End, usize)> {
        let job = self.job;
        // Unlike polling, this costs no CPU time. The job's row says more than its exit status.
        let wait = format!("clusterctl job wait {job} --timeout {}m", RESULT_MAX.as_secs() / 60);
        cluster.capture(self.home, &wait)?;
        cluster.ended(self.home, job, 4 * SOON)?;
        let row = eventually(&format!("the exit status of job {job}"), SOON, || {
            Ok(Some(self.row(cluster)?).filter(is_over))
        })?;
        ensure!(row["restarts"] == 0, "job {job} has run twice: {row}");
        if self.home == fault.node && fault.kind == Kind::PowerOff {
            // Its log was not synced.
            return Ok((End::HomeLost, 0));
        }
        let count = self.count(cluster)?;
        let events = match row["status"] == 0 {
            true => Vec::new(),
            false => self.events(cluster)?,
        };
        let end = permitted_end(&row, &events, self.home, fault).with_context(|| {
            let log = self.log(cluster).unwrap_or_default();
            let events = Vec::from_iter(events.iter().map(Value::to_string)).join("\n");
            format!("job {job} has failed without having lost state: {row}\n{log}\n{events}")
        })?;
        if end == End::Complete {
            // After a drain of its home, some of these lines have been written back from a copy.
            let stored = cluster.sh(self.home, &format!("cat {}/results", self.directory))?;
            let is_whole = count > 0 && counted(&stored, &self.result) == Some(count);
            ensure!(is_whole, "job {job} has printed {count} results, but stored:\n{stored}");
        }
        Ok((end, count))
    }

    pub(crate) fn events(&self, cluster: &Cluster) -> Result<Vec<Value>> {
        events_of(cluster, self.home, self.job)
    }
}

pub(super) fn events_of(cluster: &Cluster, home: usize, job: u32) -> Result<Vec<Value>> {
    let list = cluster.json(home, "events")?;
    let all = list["items"].as_array().context("there is no list of events")?;
    Ok(all.iter().filter(|event| event["job"] == job).cloned().collect())
}

/// A job may fail only if it had state on a node that was lost.
pub(super) fn permitted_end(
    row: &Value,
    events: &[Value],
    home: usize,
    fault: &Fault,
) -> Option<End> {
    let is_loss = |event: &Value| {
        ["node-lost", "origin-lost", "memory-lost"].iter().any(|kind| event["type"] == *kind)
            && event["from"] == format!("node{}", fault.node)
    };
    if row["state"] == "ended" && row["status"] == 0 {
        Some(End::Complete)
    } else if !fault.kind.is_loss() {
        None
    } else if home == fault.node {
        Some(End::HomeLost)
    } else {
        events.iter().any(is_loss).then_some(End::ProcessLost)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::plan::Plan;
    use super::*;

    #[test]
    fn each_result_has_to_be_there_once() {
        assert_eq!(counted("result 1 ab\nmake: a warning\nresult 2 ab", "ab"), Some(2));
        for log in ["result 2 ab", "result 1 ab\nresult 1 ab", "result 1 ab\nresult 2 cd"] {
            assert_eq!(counted(log, "ab"), None, "{log}");
        }
    }

    #[test]
    fn only_the_loss_of_state_excuses_a_failure() {
        let end = |kind, status: i32, home, from: &str| {
            let fault = Fault { kind, node: 2, ..Plan::new(1).first.faults[0] };
            let events = [json!({"type": "node-lost", "from": from})];
            permitted_end(&json!({"state": "ended", "status": status}), &events, home, &fault)
        };
        assert_eq!(end(Kind::Drain, 0, 2, ""), Some(End::Complete));
        assert_eq!(end(Kind::Cut, 245, 1, "node2"), Some(End::ProcessLost));
        assert_eq!(end(Kind::Cut, 245, 2, "node3"), Some(End::HomeLost));
        assert_eq!(end(Kind::Cut, 245, 1, "node3"), None);
        assert_eq!(end(Kind::Maintenance, 245, 1, "node2"), None);
        assert_eq!(end(Kind::Drain, 245, 2, "node2"), None);
    }
}
