//! Continues the members of a group once all are on one node. The decision follows from their
//! records, and so outlasts both daemons.

use super::{here, stop};
use crate::cluster::record::group::Group;
use crate::cluster::record::{JobRecord, JobState};
use crate::cluster::requests::GetJob;
use crate::cluster::table::store;
use crate::cluster::Cluster;
use crate::home_move::HomeMoves;
use crate::host::cgroup;
use crate::host::proc_status::pid_in_job;
use crate::rpc::QUERY_TIME;

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Standing {
    /// No member can be running on the other node.
    United,
    Moving,
    Divided,
}

/// `is_heard` tells whether the records of a node are known to be current.
fn standing(members: &[JobRecord], own: u32, is_heard: impl Fn(u32) -> bool) -> Standing {
    let running = || members.iter().filter(|it| !it.state().is_over());
    // A job that counts as lost is still there if its node was only cut off.
    let may_exist = |it: &JobRecord| {
        let mut nodes = [it.home].into_iter().chain(it.moving_to);
        it.state() == JobState::Lost && nodes.any(|slot| slot != own && !is_heard(slot))
    };
    if running().any(|it| it.moving_to.is_some()) {
        Standing::Moving
    } else if running().any(|it| it.home != own) || members.iter().any(may_exist) {
        Standing::Divided
    } else {
        Standing::United
    }
}

pub(super) fn standing_on(cluster: &Cluster, id: &str, own: u32) -> Standing {
    let (members, synced) = {
        let state = cluster.state();
        (state.jobs.members(id), state.synced.clone())
    };
    let is_heard = |slot| {
        slot == cluster.node.own()
            || synced.contains(&slot)
            || cluster.node.config.node(slot).is_none()
    };
    standing(&members, own, is_heard)
}

/// The members that run here and have not gone on since a move.
fn waiting(it: &HomeMoves, id: &str) -> Vec<JobRecord> {
    let mut all = here(it, id);
    all.retain(JobRecord::awaits_group);
    all
}

/// Continues this node's members if the group is united. The caller has their turns.
pub(super) fn conclude(it: &HomeMoves, group: &Group) {
    match standing_on(&it.cluster, &group.id, it.node.own()) {
        Standing::United if lost_are_gone(it, &group.id) => {
            waiting(it, &group.id).iter().for_each(|member| release(it, member));
            store::write(&it.cluster);
        }
        Standing::United | Standing::Moving | Standing::Divided => {
            let mut all = waiting(it, &group.id);
            all.retain(|member| member.is_held() && member.moving_to.is_none());
            all.iter().for_each(|member| pin(it, member.job));
        }
    }
}

/// Whether the homes of the lost members agree. One that was only cut off is heard a moment before
/// it has corrected their records.
fn lost_are_gone(it: &HomeMoves, id: &str) -> bool {
    let mut lost = it.cluster.state().jobs.members(id);
    lost.retain(|one| one.state() == JobState::Lost && it.node.config.node(one.home).is_some());
    lost.iter().all(|one| {
        let theirs = it.cluster.call(one.home, &GetJob { job: one.job }, QUERY_TIME);
        theirs.is_ok_and(|it| it.record.is_none_or(|it| it.state().is_over()))
    })
}

/// Keeps the processes of a stopped job on this node, where they can be continued.
fn pin(it: &HomeMoves, job: u32) {
    // This fails if it has been done.
    let _ = it.node.device.as_ref().map(|device| device.begin_relocation(job));
}

pub(super) fn unpin(it: &HomeMoves, job: u32) {
    // This fails if the job has ended.
    let _ = it.node.device.as_ref().map(|device| device.end_relocation(job));
}

fn release(it: &HomeMoves, member: &JobRecord) {
    let held = member.group.as_ref().and_then(|group| group.held.as_ref());
    if let Some((stay_stopped, init)) = held.zip(it.jobs.inits.get(member.job)) {
        let mut pids = match cgroup::processes(init.instance) {
            Ok(pids) => pids,
            // The next tick tries again.
            Err(error) => return log::warn!("cannot continue job {}: {error}", member.job),
        };
        let stays = |pid| pid_in_job(pid).is_some_and(|pid| stay_stopped.contains(&pid));
        pids.retain(|pid| *pid != init.pid && !stays(*pid));
        stop::resume(&pids);
        unpin(it, member.job);
    }
    it.cluster.change_job(member.job, |record| {
        let is_away = !record.uses_home_disk();
        record.group = record.group.take().filter(|_| is_away).map(|it| Group { held: None, ..it });
    });
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::record::tests::record;

    #[test]
    fn a_member_runs_only_if_no_other_can_be_running_elsewhere() {
        use JobState::{Ended, Finishing, Lost, Running};
        use Standing::{Divided, Moving, United};
        for (home, moving_to, state, is_heard, expected) in [
            (0, None, Running, false, United),
            (0, Some(1), Running, true, Moving),
            (1, Some(0), Running, true, Moving),
            (1, None, Running, true, Divided),
            (1, None, Finishing, true, Divided),
            (1, None, Ended, false, United),
            (1, None, Lost, false, Divided),
            (1, None, Lost, true, United),
            (0, Some(1), Lost, false, Divided),
            (0, None, Lost, false, United),
        ] {
            let other = JobRecord { moving_to, ..record(4, home) }.in_state(state);
            let found = standing(&[record(3, 0), other], 0, |_| is_heard);
            assert_eq!(found, expected, "{home} {moving_to:?} {state:?} {is_heard}");
        }
    }
}
