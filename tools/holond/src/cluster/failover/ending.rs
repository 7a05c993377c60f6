//! Has a majority store the end of a restartable job, before users may see it.

use super::takeover;
use crate::cluster::agreement::grants;
use crate::cluster::record::life::Event;
use crate::cluster::record::{JobRecord, JobState};
use crate::cluster::requests::UpdateJobs;
use crate::cluster::table::store;
use crate::cluster::Cluster;
use std::sync::Arc;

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
    change_unconfirmed(cluster, &seen, |it| _ = it.note(Event::Confirmed))
}

/// Whether no takeover can compete with the exit of a command on this home. In a cluster of two,
/// none begins without the home's consent, so the exit need not wait for the other daemon.
fn is_unrivalled(cluster: &Cluster, seen: &JobRecord) -> bool {
    let own = cluster.node.own();
    (seen.home, seen.state()) == (own, JobState::Finishing)
        && !cluster.state().membership.others_may_decide(&[own], &[])
}

/// A node other than the home may have ended the job without knowing of its last checkpoint, for
/// which the log refuses that record.
fn catch_up(cluster: &Arc<Cluster>, seen: &JobRecord) {
    if !seen.state().is_over() || !cluster.has_quorum() {
        return;
    }
    if let Some(granted) = grants::of(cluster, seen).and_then(|it| grants::adopt(cluster, &it)) {
        change_unconfirmed(cluster, seen, |it| it.checkpoints.catch_up(granted.checkpoints));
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
            (&now.started, now.restarts(), now.state())
                == (&seen.started, seen.restarts(), seen.state())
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
    use crate::cluster::record::tests::record;
    use crate::daemon::tests::daemon_storing_in;
    use crate::rpc::CallError;
    use holon_api::request::Restart;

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
            let mut job = record(3, 0).in_state(JobState::Finishing);
            job.restart = Restart::Exec;
            job.forge().ending.unconfirmed_run = Some(0);
            cluster.state().jobs.merge(job);
            assert_eq!(confirm(&cluster, 3).is_some(), is_confirmed, "{count} nodes");
        }
    }
}
