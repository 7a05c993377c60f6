//! Runs a script on one machine and away from home, and compares the two runs.

use anyhow::{ensure, Context, Result};

use super::cluster::{as_user, Cluster, Event};
use super::resting::Resting;
use crate::process::quote;

/// Runs the file `script` in the directory `work`, and prints its output and its exit status.
const RUN: &str = "(cd work && sh ../script </dev/null 2>&1; echo \"exit status $?\")";
const SUCCESS: &str = "exit status 0";
const EMPTY_DIRECTORY: &str = "rm -rf work && mkdir work";
const NODE: &str = "node2";
/// The events which report that a process needed its home.
const RETURNS: [&str; 3] = ["needs-home", "home-refused", "mapping-at-home"];

/// The two runs of a script.
pub(crate) struct Comparison {
    /// Its standard output, standard error and exit status outside Holon.
    pub home: String,
    /// The same in a job, where it started on node2.
    pub away: String,
    /// Its [`forced_returns`].
    pub returns: Vec<String>,
    /// The node on which it ended.
    pub node: String,
}

impl Comparison {
    /// Checks that both runs have printed the same, and that the script never needed its home.
    pub(crate) fn same_and_stayed(&self) -> Result<()> {
        ensure!(self.home == self.away, "{}", difference(&self.home, &self.away));
        ensure!(self.returns.is_empty(), "it needed its home: {:?}", self.returns);
        ensure!(self.node == NODE, "it ended on {} without a forced return", self.node);
        Ok(())
    }
}

fn difference(home: &str, away: &str) -> String {
    let only = |place: &str, text: &str, other: &str| -> Vec<String> {
        let own = text.lines().filter(|line| !other.lines().any(|it| it == *line));
        own.map(|line| format!("{place}: {line}")).collect()
    };
    let lines = [only("home", home, away), only("away", away, home)].concat();
    if lines.is_empty() {
        return format!("the lines differ in order or number. At home:\n{home}\nAway:\n{away}");
    }
    format!("the output differs:\n{}", lines.join("\n"))
}

/// A job of node1, started without options, whose shell runs one script after the other on node2.
pub(crate) struct Shell<'a> {
    cluster: &'a Cluster,
    job: Resting<'a>,
    is_away: bool,
    /// The forced returns of earlier scripts.
    reported: Vec<Event>,
}

impl<'a> Shell<'a> {
    pub(crate) fn start(cluster: &'a Cluster) -> Result<Self> {
        let serve = format!(
            "echo ready; while :; do until [ -s begin ]; do sleep 0.5; done; :>begin; \
             {RUN} >away; echo done; done"
        );
        let job = Resting::start(cluster, &serve)?;
        Ok(Self { cluster, job, is_away: false, reported: Vec::new() })
    }

    /// Runs a shell script twice, as the ordinary user and in the same empty directory. It has to
    /// succeed outside Holon.
    pub(crate) fn compare(&mut self, script: &str) -> Result<Comparison> {
        let (cluster, Resting { folder, job, .. }) = (self.cluster, &self.job);
        let prepare = format!("cd {folder} && printf %s {} >script && :>begin", quote(script));
        let line = format!("{prepare} && {EMPTY_DIRECTORY} && {RUN} >home && {EMPTY_DIRECTORY}");
        let home = cluster.sh(1, &as_user(&format!("{line} && cat home")))?;
        ensure!(home.ends_with(SUCCESS), "the script fails outside Holon:\n{home}");
        if !self.is_away {
            self.job.travel("2")?;
        }
        self.job.says(":>out; echo >begin", "done").with_context(|| {
            let state = format!("tail {folder}/away; clusterctl ps; clusterctl events | tail");
            cluster.sh(1, &state).unwrap_or_default()
        })?;
        let away = cluster.sh(1, &format!("cat {folder}/away"))?;
        let shell = cluster.processes(1)?.into_iter().find(|it| it.job == *job);
        let node = shell.context("the job has ended")?.node;
        self.is_away = node == NODE;
        let mut events = return_events(cluster, *job)?;
        events.retain(|event| !self.reported.contains(event));
        let returns = events.iter().map(describe).collect();
        self.reported.extend(events);
        Ok(Comparison { home, away, returns, node })
    }
}

/// Each time that a process of the job needed its home, as "EVENT: REASON".
pub(crate) fn forced_returns(cluster: &Cluster, job: u32) -> Result<Vec<String>> {
    Ok(return_events(cluster, job)?.iter().map(describe).collect())
}

fn return_events(cluster: &Cluster, job: u32) -> Result<Vec<Event>> {
    let mut events = cluster.events(1)?;
    events.retain(|it| it.job == Some(job) && RETURNS.contains(&it.kind.as_str()));
    Ok(events)
}

fn describe(Event { kind, reason, object, .. }: &Event) -> String {
    let object = object.as_ref().map(|it| format!(" {it}")).unwrap_or_default();
    reason.as_ref().map_or_else(|| kind.clone(), |reason| format!("{kind}: {reason}{object}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_difference_shows_the_lines_that_matter() {
        assert_eq!(difference("a\nb\nc", "a\nx\nc"), "the output differs:\nhome: b\naway: x");
        assert!(difference("a\nb", "b\na").ends_with("At home:\na\nb\nAway:\nb\na"));
    }
}
