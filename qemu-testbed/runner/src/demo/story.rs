//! Prints the demo: each command with its output and duration, and each check that passed.

use std::time::Instant;

use anyhow::{bail, ensure, Result};

use crate::support::cluster::{as_user, Cluster, Running};

/// How many lines of a command's output are shown.
const SHOWN_LINES: usize = 12;

/// A command that runs in the background.
pub(super) struct Begun {
    running: Running,
    started: Instant,
    line: String,
}

/// A running demo.
pub(super) struct Story {
    cluster: Cluster,
    verified: usize,
}

impl Story {
    /// Starts a demo on a cluster.
    pub(super) fn new(cluster: Cluster) -> Self {
        Self { cluster, verified: 0 }
    }

    /// The cluster that it runs on.
    pub(super) fn cluster(&mut self) -> &mut Cluster {
        &mut self.cluster
    }

    /// Ends the demo and returns its cluster.
    pub(super) fn into_cluster(self) -> Cluster {
        self.cluster
    }

    /// How many checks have passed.
    pub(super) fn verified(&self) -> usize {
        self.verified
    }

    /// Prints a line of explanation.
    pub(super) fn say(&self, text: &str) {
        println!("  {text}");
    }

    /// Runs a command on a node as root, and prints it and its output.
    pub(super) fn types(&mut self, node: usize, line: &str) -> Result<String> {
        println!("  node{node}# {line}");
        self.shows(node, line)
    }

    /// The same as an ordinary user.
    pub(super) fn user_types(&mut self, node: usize, line: &str) -> Result<String> {
        self.user_types_as(node, line, line)
    }

    /// Like [`Self::user_types`], but runs the command in a wrapper that is not worth showing.
    pub(super) fn user_types_as(&mut self, node: usize, shown: &str, run: &str) -> Result<String> {
        println!("  user@node{node}$ {shown}");
        self.shows(node, &as_user(run))
    }

    fn shows(&mut self, node: usize, line: &str) -> Result<String> {
        let started = Instant::now();
        let result = self.cluster.sh(node, line);
        let seconds = started.elapsed().as_secs_f64();
        let text = result?;
        show(&text, seconds);
        Ok(text)
    }

    /// Starts a command in the background as the ordinary user.
    pub(super) fn user_begins(&mut self, node: usize, line: &str) -> Result<Begun> {
        println!("  user@node{node}$ {line} &");
        Ok(Begun {
            running: self.cluster.begin(node, &as_user(line))?,
            started: Instant::now(),
            line: line.into(),
        })
    }

    /// Waits for a background command, prints its output, and fails if the command did.
    pub(super) fn ends(&mut self, begun: Begun) -> Result<()> {
        let Begun { running, started, line } = begun;
        let output = running.finish()?;
        let text = [output.stdout, output.stderr].concat();
        let text = String::from_utf8_lossy(&text);
        println!("  {line}: done");
        show(text.trim(), started.elapsed().as_secs_f64());
        ensure!(output.status.success(), "`{line}` ended with {}", output.status);
        Ok(())
    }

    /// Prints a check that passed, or fails the use case.
    pub(super) fn verify(&mut self, what: &str, found: bool) -> Result<()> {
        if !found {
            bail!("expected: {what}");
        }
        self.verified += 1;
        println!("  [x] {what}");
        Ok(())
    }
}

/// Prints a command's output and duration.
fn show(text: &str, seconds: f64) {
    let lines: Vec<_> = text.lines().collect();
    for line in lines.iter().take(SHOWN_LINES) {
        println!("      {line}");
    }
    if lines.len() > SHOWN_LINES {
        println!("      … {} more lines", lines.len() - SHOWN_LINES);
    }
    println!("      ({seconds:.1} s)");
}
