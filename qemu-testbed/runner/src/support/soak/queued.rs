//! The queued jobs of two users. Each sweep meets one fault, while some of its jobs run and others
//! wait.

use anyhow::{ensure, Context, Result};

use super::batch::{events_of, permitted_end, End};
use super::plan::{Fault, Kind};
use crate::support::cluster::{as_account, eventually, Cluster, SOON};

const COLLEAGUE: &str = "colleague";
/// Together, the two sweeps have more jobs than the cluster has CPUs.
const JOBS: usize = 4;
/// A second run of a job would find its file.
const TASK: &str = "sh -Cec ': >$HOLON_JOB; echo begun; sleep 30; echo ended'";
const LOST: i64 = 245;

pub(crate) fn add_colleague(cluster: &Cluster, node: usize) -> Result<()> {
    cluster.sh(node, &format!("useradd -m -u 1200 -G holon {COLLEAGUE}")).map(drop)
}

pub(crate) fn remove_colleague(cluster: &Cluster, node: usize) -> Result<()> {
    // The user's scope outlasts the last job.
    cluster.sh(node, &format!("userdel -rf {COLLEAGUE}")).map(drop)
}

pub(crate) struct Sweep {
    home: usize,
    jobs: Vec<u32>,
}

impl Sweep {
    /// Queues each user's jobs beside one of the other loads, and waits until both have begun.
    pub(crate) fn start_both(cluster: &Cluster, fault: &Fault) -> Result<[Self; 2]> {
        let own = Self::start(cluster, "user", fault.build_home)?;
        Ok([own, Self::start(cluster, COLLEAGUE, fault.pool_home)?])
    }

    fn start(cluster: &Cluster, user: &str, home: usize) -> Result<Self> {
        let line = format!(
            "cd $(mktemp -d soak-XXXXXX) && sync . .. && \
             for n in $(seq {JOBS}); do clusterctl run -q -- {TASK} || exit; done"
        );
        let said = cluster.sh(home, &as_account(user, &line))?;
        let jobs = said.lines().map(str::parse).collect::<Result<Vec<u32>, _>>();
        let this = Self { home, jobs: jobs.with_context(|| format!("`run -q` printed {said:?}"))? };
        eventually(&format!("the first queued job of {user} to start"), 5 * SOON, || {
            let row = cluster.json(home, &format!("job show {}", this.jobs[0]))?;
            Ok((row["state"] != "waiting").then_some(()))
        })?;
        Ok(this)
    }

    /// Checks that each job has run once, or was lost with the node. Returns how many have run.
    pub(crate) fn finish(&self, cluster: &Cluster, fault: &Fault) -> Result<usize> {
        // A power cut of the home also takes the end of a log.
        let has_logs = self.home != fault.node || fault.kind != Kind::PowerOff;
        let mut complete = 0;
        for job in &self.jobs {
            cluster.capture(self.home, &format!("clusterctl job wait {job} --timeout 15m"))?;
            let row = cluster.json(self.home, &format!("job show {job}"))?;
            let log = cluster.sh(self.home, &format!("clusterctl job logs {job} 2>&1; :"))?;
            let events = events_of(cluster, self.home, *job)?;
            let end = permitted_end(&row, &events, self.home, fault);
            let is_complete = end == Some(End::Complete) && (log == "begun\nended" || !has_logs);
            let is_lost = end.is_some() && (row["state"] == "lost" || row["status"] == LOST);
            let is_expected = (is_complete || is_lost) && row["restarts"] == 0;
            ensure!(is_expected, "the queued job {job} has printed {log:?}: {row}");
            complete += usize::from(is_complete);
        }
        Ok(complete)
    }
}
