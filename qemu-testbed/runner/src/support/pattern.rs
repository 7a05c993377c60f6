//! A job that keeps verifying and rewriting its memory (`pattern.c`).

use std::time::Duration;

use anyhow::{ensure, Result};

use super::cluster::{eventually, Cluster, PROGRAMS};

/// The time limit for a CPU-bound program that is moved under emulation.
pub(crate) const RUN: Duration = Duration::from_secs(240);

/// More rounds than any scenario has time for.
const ROUNDS: u64 = 1_000_000;

/// A job of node1 that verifies and rewrites all of its memory in each round.
pub(crate) struct Pattern {
    pub(crate) id: String,
    job: u32,
    output: &'static str,
}

impl Pattern {
    /// Starts the job, and waits for its first round. It is not balanced, so that each of its moves
    /// is one that the scenario has asked for.
    pub(crate) fn begin(cluster: &Cluster, mib: u64, output: &'static str) -> Result<Self> {
        let job = cluster.run(1, &format!("--no-balance {}", Self::command(mib, output)))?;
        Self::of(cluster, job, output)
    }

    /// The arguments of `clusterctl run -d` that start the job.
    pub(crate) fn command(mib: u64, output: &str) -> String {
        format!("-- sh -c 'exec {PROGRAMS}/pattern {mib} {ROUNDS} >{output}'")
    }

    /// Waits for the first round of a job that has been started.
    pub(crate) fn of(cluster: &Cluster, job: u32, output: &'static str) -> Result<Self> {
        let pattern = Self { id: cluster.find(1, job, "pattern")?, job, output };
        eventually("the first round", RUN, || {
            Ok(pattern.said(cluster)?.contains("round 0").then_some(()))
        })?;
        Ok(pattern)
    }

    fn said(&self, cluster: &Cluster) -> Result<String> {
        cluster.sh(1, &format!("cat {}", self.output))
    }

    /// Waits until the program has completed a whole round on its current node.
    pub(crate) fn goes_on(&self, cluster: &Cluster) -> Result<()> {
        let rounds = || -> Result<usize> {
            let said = self.said(cluster)?;
            ensure!(!said.contains("bad"), "the program found: {said}");
            Ok(said.lines().count())
        };
        // The round in progress may have started on another node.
        let whole = rounds()? + 2;
        eventually("a whole round", RUN, || Ok((rounds()? >= whole).then_some(())))
    }

    /// Stops the program, and checks that it has found no corruption.
    pub(crate) fn is_right(&self, cluster: &Cluster) -> Result<()> {
        // If the program has exited already, its output shows why.
        cluster.sh(1, &format!("clusterctl job kill {} -s USR1; true", self.job))?;
        cluster.ended(1, self.job, RUN)?;
        let said = self.said(cluster)?;
        ensure!(said.ends_with("ok"), "the program found: {said}");
        Ok(())
    }
}
