//! Brings the members of a group together after a move that only some have made. The copy and the
//! originals are equal while the members are stopped, so either node will do.

use super::here;
use super::hold::{conclude, standing_on, Standing};
use super::procedure::leave_together;
use crate::cluster::record::group::Group;
use crate::cluster::record::JobRecord;
use crate::cluster::Cluster;
use crate::home_move::requests::MoveHome;
use crate::home_move::HomeMoves;
use crate::host::tasks;
use parking_lot::Mutex;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How long the host leaves it to the disk node to complete a departure, at timescale 1. It is also
/// the pause between its own attempts.
const HOST_PATIENCE: Duration = Duration::from_secs(3);
/// The same for the disk node, whose members follow the others if those cannot return.
const DISK_PATIENCE: Duration = Duration::from_secs(30);
const ROOT: u32 = 0;

/// By divided group, when this node's members try to join the others. `None` while they do.
#[derive(Default)]
pub(crate) struct State(Mutex<HashMap<String, Option<Instant>>>);

/// Looks after the groups whose members wait here, and that no thread is moving. It may block.
pub(crate) fn tick(it: &Arc<HomeMoves>) {
    let mut ours = it.cluster.state().jobs.alive_at(it.node.own());
    ours.retain(JobRecord::awaits_group);
    let groups = ours.into_iter().filter_map(|record| record.group);
    let groups: BTreeMap<String, Group> = groups.map(|group| (group.id.clone(), group)).collect();
    it.reunions.0.lock().retain(|id, next| next.is_none() || groups.contains_key(id));
    for group in groups.values() {
        let jobs: Vec<u32> = here(it, &group.id).iter().map(|member| member.job).collect();
        let turns: Option<Vec<_>> =
            jobs.iter().map(|job| it.transfers.outgoing.take_turn(*job)).collect();
        // A further member may have arrived, and another thread may have its turn.
        if turns.is_none() || here(it, &group.id).iter().any(|one| !jobs.contains(&one.job)) {
            continue;
        }
        conclude(it, group);
        drop(turns);
        if standing_on(&it.cluster, &group.id, it.node.own()) == Standing::Divided {
            join_if_due(it, group, jobs);
        }
    }
}

fn join_if_due(it: &Arc<HomeMoves>, group: &Group, jobs: Vec<u32>) {
    let Some(to) = group.opposite(it.node.own()).filter(|to| it.cluster.is_up(*to)) else { return };
    let patience = it.node.time(if to == group.disk { HOST_PATIENCE } else { DISK_PATIENCE });
    let later = move || Some(Instant::now() + patience);
    let mut all = it.reunions.0.lock();
    let next = all.entry(group.id.clone()).or_insert_with(later);
    if next.is_none_or(|time| time > Instant::now()) {
        return;
    }
    let (it, id) = (it.clone(), group.id.clone());
    let is_started = tasks::spawn(move || {
        let how = MoveHome { job: 0, to, requester: ROOT, reset_connections: false };
        if let Err(stays) = leave_together(&it, &jobs, &how.into()) {
            let (name, why) = (it.node.config.name(to), stays.error.why);
            log::warn!("the jobs {jobs:?} cannot join the others of their group on {name}: {why}");
        }
        it.reunions.0.lock().insert(id, later());
    });
    next.take_if(|_| is_started);
}

/// The jobs that are stopped because their group is moving or divided.
pub(crate) fn warnings(cluster: &Cluster) -> Vec<String> {
    let is_held = |it: &&JobRecord| it.is_held() && !it.state().is_over();
    let held: Vec<JobRecord> = cluster.state().jobs.all().filter(is_held).cloned().collect();
    let describe = |record: &JobRecord| {
        let group = record.group.as_ref()?;
        let other = cluster.node.config.name(group.opposite(record.home)?);
        let until = match standing_on(cluster, &group.id, record.home) {
            Standing::United => return None,
            Standing::Moving => {
                "the jobs that share its files have moved; if that lasts, see `journalctl -u \
                 holond`"
                    .into()
            }
            Standing::Divided => format!(
                "it is on one node with the jobs on {other} that share its files, or those are \
                 ended with `clusterctl job kill -s KILL`"
            ),
        };
        Some(format!("job {} is stopped until {until}", record.job))
    };
    held.iter().filter_map(describe).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::record::files::Location;
    use crate::cluster::record::tests::record;
    use crate::cluster::record::JobState;

    #[test]
    fn a_group_goes_on_when_it_is_united_and_ends_on_its_disk_node() {
        for (disk, files) in [(0, Location::Local), (1, Location::Carried(1))] {
            let it = crate::daemon::tests::daemon().home_moves.clone();
            let group = Group::new(3, "2026", disk, 1 - disk);
            let held = Some(Group { held: Some(Vec::new()), ..group.clone() });
            for (job, home) in [(3, 0), (4, 1)] {
                let member = JobRecord { files, group: held.clone(), ..record(job, home) };
                it.cluster.state().jobs.merge(member);
            }
            let now = || it.cluster.job(3).and_then(|record| record.group);
            tick(&it);
            assert_eq!((now(), warnings(&it.cluster).len()), (held, 2));
            it.cluster.state().jobs.change(4, |other| other.forge().state = JobState::Ended);
            tick(&it);
            assert_eq!(now(), Some(group).filter(|_| disk == 1));
            assert!(warnings(&it.cluster).is_empty());
        }
    }
}
