//! The checkpointed job, which has to come through all faults of a round. It runs in a virtual
//! environment that only its first home has.

use anyhow::{ensure, Context, Result};
use serde_json::Value;

use super::plan::{Fault, Kind};
use crate::support::cluster::{as_user, Cluster};
use crate::support::ledger::{is_protected, reaches, Ledger};

/// With its pauses, this lasts longer than a round. It does the rest at once when it is finished.
const STEPS: u32 = 300;
const PROGRAM: &str = "python3 ledger.py";

pub(crate) struct Saved {
    ledger: Ledger,
    origin: usize,
    job: u32,
    /// How often it has lost its home.
    restores: u64,
    /// Its row in `job show` after the last fault.
    row: Value,
}

impl Saved {
    pub(crate) fn start(cluster: &Cluster, origin: usize, round: usize) -> Result<Self> {
        let ledger = Ledger::new(cluster, origin, &format!("soak-ledger{round}"), STEPS)?;
        let options = format!("--checkpoint-every 10s --cwd {}", ledger.directory);
        let line = format!(
            "sh /var/tmp/software/install.sh venv && sync -f venv && . venv/bin/activate && \
             LEDGER_MODULE=six clusterctl run -d {options} -- {PROGRAM} {STEPS} 3 {STEPS} hurry"
        );
        let said = cluster.sh(origin, &as_user(&line))?;
        let job = said.parse().with_context(|| format!("`{line}` has printed {said:?}"))?;
        Ok(Self { ledger, origin, job, restores: 0, row: Value::Null })
    }

    /// Prepares it for a fault, and returns whether that will hit its home.
    pub(crate) fn prepare(&self, cluster: &Cluster, fault: &Fault) -> Result<bool> {
        let (job, victim) = (self.job, format!("node{}", fault.node));
        // A job is given up after three restores of the same checkpoint.
        let is_new = |row: &Value| row["checkpoint"]["taken"] != self.row["checkpoint"]["taken"];
        let is_there = is_protected(cluster, 3, job, is_new)?["home"] == victim;
        if fault.is_aimed && !is_there {
            cluster.sh(3, &as_user(&format!("clusterctl job move {job} --to {victim}")))?;
            is_protected(cluster, 3, job, |row| row["home"] == victim)?;
        }
        Ok(fault.is_aimed || is_there)
    }

    /// Waits until it works without the node, and checks that it was restored only if necessary.
    pub(crate) fn outlasts(
        &mut self,
        cluster: &Cluster,
        fault: &Fault,
        is_hit: bool,
    ) -> Result<()> {
        let (job, node, victim) = (self.job, fault.observer(), format!("node{}", fault.node));
        self.row = is_protected(cluster, node, job, |row| row["home"] != victim)?;
        self.restores += u64::from(is_hit && fault.kind.is_loss());
        let Self { restores, row, .. } = &*self;
        ensure!(row["restarts"] == *restores, "it has lost its home {restores} times: {row}");
        if fault.kind == Kind::Cut {
            let found = cluster.sh(fault.node, &format!("pgrep -af '^{PROGRAM}' || [ $? = 1 ]"))?;
            ensure!(found.is_empty(), "job {job} also runs on {victim}: {found}");
        }
        let steps = cluster.sh(node, &format!("clusterctl job logs {job}"))?.lines().count();
        reaches(cluster, node, job, (steps + 1).min(STEPS as usize - 1))
    }

    /// Checks its output, and its files in the original directory.
    pub(crate) fn finish(self, cluster: &Cluster) -> Result<()> {
        let Self { ledger, origin, job, restores, .. } = self;
        let output = Ledger::finish(cluster, origin, job)?;
        ensure!(output == ledger.output, "job {job} has printed:\n{output}");
        let row = cluster.json(origin, &format!("job show {job}"))?;
        ensure!(row["restarts"] == restores, "it has lost its home {restores} times: {row}");
        ledger.has_results(cluster, origin, &ledger.directory)?;
        cluster.sh(origin, &as_user("rm -r venv")).map(drop)
    }
}
