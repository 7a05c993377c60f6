//! What a job's record says about its end, and when that may be reported.
//!
//! Other nodes restart a restartable job unless they know that it has ended. The node that records
//! such an end therefore marks it as unconfirmed, which hides it from users, until a majority has
//! stored it. If a takeover comes first, its run supersedes an end that nobody has seen.

use super::{JobRecord, JobState};
use crate::cluster::agreement::grants;
use crate::cluster::failover::takeover;
use crate::cluster::requests::UpdateJobs;
use crate::cluster::table::store;
use crate::cluster::Cluster;
use holon_api::request::Restart;
use holon_api::{Code, EXIT_NODE_LOST};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// The part of a job's record that concerns its end. It names runs, because release 0.2.0 copies it
/// into the record of the next one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Ending {
    /// A run whose end no majority is known to have stored.
    pub(crate) unconfirmed_run: Option<u32>,
    /// A run whose files could not be synced, and why. The kernel reports that only once.
    pub(crate) sync_error: Option<(u32, String)>,
    /// Why some output of the job's terminal is missing from its log.
    pub(crate) log_error: Option<String>,
}

impl Ending {
    pub(crate) fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

impl JobRecord {
    /// Whether it has ended here, or its command has, but another node may still restart it.
    pub(crate) fn is_unconfirmed(&self) -> bool {
        self.ending.unconfirmed_run == Some(self.restarts)
            && matches!(self.state, JobState::Finishing | JobState::Ended | JobState::Lost)
    }

    /// Hides the end that is being recorded, if a node that misses it would restart the job. The
    /// stop of a service has its own commit.
    pub(crate) fn require_confirmation(&mut self) {
        if self.restart == Restart::Exec && !self.is_service() {
            self.ending.unconfirmed_run = Some(self.restarts);
        }
    }

    /// Whether its last process has exited, and the first write-back of its copies is not over.
    pub(crate) fn is_delivering(&self) -> bool {
        self.state == JobState::Finishing
            && self.checkpoints.emptied_run == Some(self.restarts)
            && self.has_copies()
    }

    /// Why the files of its current run may not be on the disk.
    pub(crate) fn sync_error(&self) -> Option<&str> {
        let (run, why) = self.ending.sync_error.as_ref()?;
        (*run == self.restarts).then_some(why.as_str())
    }

    /// The exit status and the note for a client, once the job or its command has ended. Success
    /// is not reported for results that are incomplete.
    pub(crate) fn outcome(&self) -> (i32, Option<String>) {
        let is_lost = self.state == JobState::Lost;
        let mut notes = Vec::new();
        match self.sync_error() {
            Some(why) => notes.push(format!("its results may not be on the disk ({why})")),
            None if self.can_be_revived() => notes.push("it was lost".into()),
            None if is_lost => notes.push("its home failed".into()),
            None => {}
        }
        if self.can_be_revived() {
            notes.push(format!("`clusterctl restore {}` tries its last checkpoint", self.job));
        }
        // The copies of a finishing job are still in use.
        notes.extend(self.results_note().filter(|_| self.state.is_over()));
        let log_error = self.ending.log_error.as_ref();
        notes.extend(log_error.map(|why| format!("its log is incomplete ({why})")));
        let has_failed = self.sync_error().is_some()
            || log_error.is_some()
            || self.state.is_over() && self.has_conflict();
        let status = match self.status.filter(|_| !is_lost) {
            Some(0) if has_failed => Code::RunFailed.status().into(),
            status => status.unwrap_or(EXIT_NODE_LOST),
        };
        (status, (!notes.is_empty()).then(|| notes.join("; ")))
    }
}

/// Has a majority store the unconfirmed end of a job, and then reveals it. Returns the record if
/// this call has done so.
pub(crate) fn confirm(cluster: &Arc<Cluster>, job: u32) -> Option<JobRecord> {
    let seen = cluster.job(job).filter(JobRecord::is_unconfirmed)?;
    let is_final = match cluster.has_quorum() && !is_unrivalled(cluster, &seen) {
        true => takeover::is_accepted(cluster, &seen),
        false => !cluster.others_may_decide(None) && store::commit(cluster).is_ok(),
    };
    if !is_final {
        catch_up(cluster, &seen);
        return None;
    }
    change_unconfirmed(cluster, &seen, |it| it.ending.unconfirmed_run = None)
}

/// Whether no takeover can compete with the exit of a command on this home. In a cluster of two,
/// none begins without the home's consent, so the exit need not wait for the other daemon.
fn is_unrivalled(cluster: &Cluster, seen: &JobRecord) -> bool {
    let own = cluster.node.own();
    (seen.home, seen.state) == (own, JobState::Finishing)
        && !cluster.state().membership.others_may_decide(&[own], &[])
}

/// A node other than the home may have ended the job without knowing of its last checkpoint, for
/// which the log refuses that record.
fn catch_up(cluster: &Arc<Cluster>, seen: &JobRecord) {
    if !seen.state.is_over() || !cluster.uses_log() || !cluster.has_quorum() {
        return;
    }
    if let Some(granted) = grants::of(cluster, seen).and_then(|it| grants::adopt(cluster, &it)) {
        change_unconfirmed(cluster, seen, |it| it.checkpoints.learn(granted.checkpoints.last));
    }
}

/// Changes the record unless the run `seen` has been confirmed, fenced or replaced meanwhile.
fn change_unconfirmed(
    cluster: &Arc<Cluster>,
    seen: &JobRecord,
    change: impl FnOnce(&mut JobRecord),
) -> Option<JobRecord> {
    let changed = {
        let jobs = &mut cluster.state().jobs;
        let is_same = |now: &&JobRecord| {
            (&now.started, now.restarts, now.state) == (&seen.started, seen.restarts, seen.state)
        };
        jobs.get(seen.job).filter(is_same).filter(|now| now.is_unconfirmed())?;
        jobs.change(seen.job, change)?
    };
    cluster.broadcast(UpdateJobs { records: vec![changed.clone()] });
    Some(changed)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::record::carried::Carried;
    use crate::cluster::record::tests::record;
    use crate::daemon::tests::daemon_storing_in;
    use crate::rpc::CallError;

    #[test]
    fn an_exit_waits_for_silent_daemons_only_if_they_could_restart_the_job() {
        for (count, is_confirmed) in [(1, true), (2, true), (3, false)] {
            let directory = tempfile::tempdir().expect("a directory");
            let cluster = daemon_storing_in(directory.path(), count, 0).cluster.clone();
            let peers = |_: u32, _: &[u8], _: &[u8]| Err(CallError::TimedOut);
            assert!(cluster.fake_peers.set(Box::new(peers)).is_ok());
            for slot in 1..count {
                cluster.state().peer_up(slot);
            }
            let mut job = JobRecord { state: JobState::Finishing, ..record(3, 0) };
            job.restart = Restart::Exec;
            job.require_confirmation();
            cluster.state().jobs.merge(job);
            assert_eq!(confirm(&cluster, 3).is_some(), is_confirmed, "{count} nodes");
        }
    }

    #[test]
    fn incomplete_results_are_no_success() {
        let outcome = |change: &dyn Fn(&mut JobRecord)| {
            let mut job = JobRecord { state: JobState::Ended, status: Some(0), ..record(3, 0) };
            change(&mut job);
            job.outcome()
        };
        assert_eq!(outcome(&|_| ()), (0, None));
        assert_eq!(outcome(&|it| it.ending.log_error = Some("full".into())).0, 125);
        assert_eq!(outcome(&|it| it.ending.sync_error = Some((0, "EIO".into()))).0, 125);
        assert_eq!(outcome(&|it| it.ending.sync_error = Some((1, "EIO".into()))), (0, None));
        let copy = Carried { copy_on: Some(1), ..Carried::new("/work".as_ref(), 0, false) };
        let conflict = Carried { problem: Some("changed".into()), ..copy.clone() };
        assert_eq!(outcome(&|it| it.carried = vec![conflict.clone()]).0, 125);
        let (status, note) =
            outcome(&|it| (it.state, it.carried) = (JobState::Lost, vec![copy.clone()]));
        assert!(status == EXIT_NODE_LOST && note.is_some_and(|it| it.contains("/work")));
    }
}
