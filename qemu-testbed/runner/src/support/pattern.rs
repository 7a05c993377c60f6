//! A job that keeps verifying and rewriting its memory (`pattern.c`).

use std::time::Duration;

use anyhow::{ensure, Result};

use super::cluster::{eventually, Cluster, PROGRAMS, SOON};

/// A program's run under emulation, with moves in it.
pub(crate) const RUN: Duration = Duration::from_secs(240);

const ROUNDS: u64 = 1_000_000;

/// A program that checks all of its memory and changes it, round after round, on node1 at first.
pub(crate) struct Pattern {
    pub(crate) id: String,
    job: u32,
    output: &'static str,
}

impl Pattern {
    /// With so much memory, filled once.
    pub(crate) fn begin(cluster: &Cluster, mib: u64, output: &'static str) -> Result<Self> {
        let command = format!("-- sh -c 'exec {PROGRAMS}/pattern {mib} {ROUNDS} >{output}'");
        let job = cluster.run(1, &command)?;
        let pattern = Self { id: cluster.find(1, job, "pattern")?, job, output };
        eventually("the first round", SOON, || {
            Ok(pattern.said(cluster)?.contains("round 0").then_some(()))
        })?;
        Ok(pattern)
    }

    fn said(&self, cluster: &Cluster) -> Result<String> {
        cluster.sh(1, &format!("cat {}", self.output))
    }

    /// It goes through all of its memory where it is now.
    pub(crate) fn goes_on(&self, cluster: &Cluster) -> Result<()> {
        let rounds = || -> Result<usize> {
            let said = self.said(cluster)?;
            ensure!(!said.contains("bad"), "the program found: {said}");
            Ok(said.lines().count())
        };
        // The one that it is in began elsewhere.
        let whole = rounds()? + 2;
        eventually("a whole round", RUN, || Ok((rounds()? >= whole).then_some(())))
    }

    /// It is told to end, and has found nothing wrong.
    pub(crate) fn is_right(&self, cluster: &Cluster) -> Result<()> {
        // If it has ended by itself, what it said tells.
        cluster.sh(1, &format!("clusterctl job kill {} -s USR1; true", self.job))?;
        cluster.ended(1, self.job, RUN)?;
        let said = self.said(cluster)?;
        ensure!(said.ends_with("ok"), "the program found: {said}");
        Ok(())
    }
}
