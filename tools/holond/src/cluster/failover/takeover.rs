//! Restarts the jobs of a failed home on another node, without ever running a job twice.
//!
//! Every second the lowest-numbered node with a responsive daemon checks all records and acts on
//! those that are due. A lost message or a failed coordinator therefore only causes a delay.
//!
//! A home counts as failed when a majority has heard nothing from it for longer than its lease. A
//! single cut link does not qualify, because other nodes still see the home. A home's own report
//! that it has stopped a job ([`JobState::Fenced`]) replaces this [`evidence`].
//!
//! The new home collects the evidence itself, and starts the command only when the log has granted
//! it the run.

use super::lease::{self, Reach, FENCE_TIME};
use super::{evidence, reconcile, siting};
use crate::cluster::agreement;
use crate::cluster::agreement::grants::{self, is_revoked};
use crate::cluster::nodes::{load, vitals};
use crate::cluster::record::fit::Demand;
use crate::cluster::record::life::Event;
use crate::cluster::record::{JobRecord, JobState};
use crate::cluster::requests::{ResumeJob, Resumption, TakeOver, UpdateJobs};
use crate::cluster::state::State;
use crate::cluster::{service, Cluster};
use crate::host::tasks;
use crate::rpc::{ACTION_TIME, QUERY_TIME};
use crossbeam_channel::{after, never, select};
use holon_api::rows::EventRow;
use holon_api::EventKind;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The most takeovers that are in progress at once.
const DECIDING_MAX: usize = 8;
/// After this many attempts, a takeover has no priority over older ones.
const URGENT_ATTEMPTS: u32 = 3;
/// The pause between two attempts to decide on one job.
const RETRY_TIME: Duration = Duration::from_secs(3);
const SERVICE_RETRY_TIME: Duration = Duration::from_secs(1);
/// The interval of reviews while a lease is running out.
const WATCH_TIME: Duration = Duration::from_millis(100);

/// The timeout of [`ResumeJob`], which may have to copy gigabytes.
pub(crate) const RESUME_TIME: Duration = Duration::from_secs(3600);

/// Starts the takeovers that are due, if this node is the coordinator. Called every second.
pub(crate) fn tick(cluster: &Arc<Cluster>) {
    if is_decider(cluster) {
        review(cluster);
        reconcile::homes(cluster);
    } else {
        cluster.notes.lock().takeovers.clear();
    }
}

/// The loop of a thread that starts takeovers as soon as they are due, ahead of [`tick`].
pub(crate) fn watch(cluster: &Arc<Cluster>) {
    let may_be_due = |it: &JobRecord| it.is_service() || it.state() == JobState::Fenced;
    let (peers, jobs) = (agreement::watch(cluster), cluster.state().jobs.watch_if(may_be_due));
    let fence = cluster.node.time(FENCE_TIME) + WATCH_TIME;
    loop {
        let is_near = cluster.state().down_since.values().any(|since| since.elapsed() < fence);
        let timer = if is_near { after(WATCH_TIME) } else { never() };
        select! {
            recv(peers) -> _ => {}
            recv(jobs) -> _ => {}
            recv(timer) -> _ => {}
        }
        if agreement::is_open(cluster) && is_decider(cluster) {
            review(cluster);
        }
    }
}

fn is_decider(cluster: &Cluster) -> bool {
    decider(cluster) == Some(cluster.node.own()) && cluster.has_quorum() && cluster.is_synced()
}

/// Picks the takeovers to start. Those that keep failing take turns behind the others.
fn choose(state: &mut State, mut due: Vec<JobRecord>) -> Vec<JobRecord> {
    let jobs = BTreeSet::from_iter(due.iter().map(|it| it.job));
    state.attempts.retain(|job, _| jobs.contains(job));
    due.retain(|it| !state.deciding.contains(&it.job));
    due.sort_by_key(|it| (state.attempts.get(&it.job).copied(), !it.is_service()));
    due.truncate(DECIDING_MAX.saturating_sub(state.deciding.len()));
    for JobRecord { job, .. } in &due {
        let count = state.attempts.get(job).map_or(0, |(count, _)| *count);
        state.attempts.insert(*job, (URGENT_ATTEMPTS.min(count + 1), Instant::now()));
        state.deciding.insert(*job);
    }
    due
}

fn review(cluster: &Arc<Cluster>) {
    let due = due(cluster);
    cluster.notes.lock().takeovers.retain(|job, _| due.iter().any(|it| it.job == *job));
    let chosen = choose(&mut cluster.state(), due);
    for record in chosen {
        let job = record.job;
        let cluster = cluster.clone();
        tasks::spawn(move || {
            decide(&cluster, &record);
            pause(&cluster, &record);
            cluster.state().deciding.remove(&job);
        });
    }
}

/// Delays the next decision on a job. The next run of a service has its own back-off.
fn pause(cluster: &Cluster, record: &JobRecord) {
    if !record.is_service() {
        return std::thread::sleep(cluster.node.time(RETRY_TIME));
    }
    let changes = cluster.state().jobs.watch();
    let end = Instant::now() + cluster.node.time(SERVICE_RETRY_TIME);
    while is_current(cluster, record) && changes.recv_deadline(end).is_ok() {}
}

fn is_current(cluster: &Cluster, record: &JobRecord) -> bool {
    cluster.job(record.job).is_some_and(|now| now.restarts() == record.restarts())
}

/// The coordinator: the lowest voting node whose daemon responds. Being connected is not enough,
/// because the module runs without a daemon.
fn decider(cluster: &Cluster) -> Option<u32> {
    let voters = cluster.voters();
    let state = cluster.state();
    voters.into_iter().find(|slot| state.loads.contains_key(slot))
}

/// The jobs that are fenced, or whose home this node has missed for long enough. A service that
/// is stopped or has to wait is among them only if it is to be removed.
pub(crate) fn due(cluster: &Cluster) -> Vec<JobRecord> {
    let mut records: Vec<JobRecord> = {
        let state = cluster.state();
        let is_down = |home: u32| home != state.own && !state.up.contains(&home);
        let is_stranded = |r: &&JobRecord| {
            r.state() == JobState::Fenced
                || (!r.state().is_over() && is_down(r.home))
                || vitals::is_abandoned(&state, r)
        };
        state.jobs.all().filter(is_stranded).cloned().collect()
    };
    records.retain(|it| !is_held(cluster, it) || grants::seems_revoked(cluster, it));
    records.retain(|record| match record.state() {
        JobState::Fenced => true,
        _ if sleeps(cluster, record) => false,
        _ if vitals::is_abandoned(&cluster.state(), record) => true,
        _ => lease::seems_fenced(cluster, record.home, Reach::of(record)),
    });
    records
}

/// Whether a job will continue when its home wakes. A restartable one may have been fenced.
fn sleeps(cluster: &Cluster, record: &JobRecord) -> bool {
    let is_listed = cluster.node.config.node(record.home).is_some();
    let stays = !record.runs_again() && record.moving_to.is_none();
    stays && is_listed && cluster.state().cordons.is_asleep(record.home)
}

fn is_held(cluster: &Cluster, record: &JobRecord) -> bool {
    service::is_held(&cluster.state(), record)
}

fn decide(cluster: &Arc<Cluster>, record: &JobRecord) {
    if !record.runs_again() {
        if let Some(record) = evidence::confirm_gone(cluster, record) {
            give_up(cluster, record, "its home failed");
        }
    } else if let Some(to) = record.moving_to {
        evidence::close_move(cluster, record, to);
    } else if is_revoked(cluster, record) {
        retire(cluster, record);
    } else if is_held(cluster, record) {
        // Only this node's copy of the log has lacked its grant.
    } else if record.checkpoints.is_unused() {
        propose(cluster, record);
    } else {
        propose_restore(cluster, record);
    }
}

/// Ends a job whose record has outlived its grant.
fn retire(cluster: &Arc<Cluster>, record: &JobRecord) {
    let Some(record) = evidence::confirm_gone(cluster, record) else { return };
    let (job, from) = (Some(record.job), Some(cluster.node.config.name(record.home)));
    if cluster.publish_event(record, Event::Revoked) {
        let (kind, reason) = (EventKind::JobEnded.into(), Some(Unclaimed::Revoked.to_string()));
        cluster.node.note(EventRow { kind, job, from, reason, ..EventRow::default() });
    }
}

/// Publishes that a job is permanently lost.
pub(crate) fn give_up(cluster: &Arc<Cluster>, record: JobRecord, reason: &str) {
    let (job, home) = (record.job, record.home);
    if !cluster.publish_event(record, Event::GivenUp) {
        return;
    }
    cluster.node.note(EventRow {
        kind: EventKind::JobLost.into(),
        job: Some(job),
        from: Some(cluster.node.config.name(home)),
        reason: Some(reason.into()),
        ..EventRow::default()
    });
}

/// Chooses a new home for a job and asks it to take over.
fn propose(cluster: &Arc<Cluster>, record: &JobRecord) {
    let job = record.job;
    let homes = if record.is_service() {
        siting::for_takeover(cluster, record)
    } else {
        load::refresh_loads(cluster);
        let home = match record.carried.is_empty() || record.is_carried_away() {
            true => candidate(cluster, record.home),
            false => record.node_with_directories(cluster.state().targets().map(|(slot, _)| slot)),
        };
        home.map(|home| vec![home]).ok_or_else(|| "no node takes guests or has its files".into())
    };
    let homes = homes.inspect_err(|why| log::info!("job {job} cannot be restarted yet: {why}"));
    for home in homes.into_iter().flatten().take_while(|_| is_current(cluster, record)) {
        log::info!("asking {} to take over job {job}", cluster.node.config.name(home));
        inform(cluster, home, record);
        match cluster.call(home, &TakeOver { record: record.next_run(home, None) }, ACTION_TIME) {
            Ok(()) => return drop(cluster.notes.lock().takeovers.remove(&job)),
            Err(error) => {
                log::info!("the takeover of job {job} failed: {error}");
                let why = format!("{}: {error}", cluster.node.config.name(home));
                cluster.notes.lock().takeovers.insert(job, why);
            }
        }
    }
}

/// Passes on a home's report that it has stopped a job, which may not have reached `slot` yet.
fn inform(cluster: &Cluster, slot: u32, record: &JobRecord) {
    if record.state() == JobState::Fenced && slot != cluster.node.own() {
        // The request that follows reports a failure.
        let _ = cluster.call(slot, &UpdateJobs { records: vec![record.clone()] }, QUERY_TIME);
    }
}

/// Asks one node after the other to continue a job from its last checkpoint.
fn propose_restore(cluster: &Arc<Cluster>, record: &JobRecord) {
    let (job, restarts) = (record.job, record.restarts());
    load::refresh_loads(cluster);
    for slot in restorers(cluster, record) {
        inform(cluster, slot, record);
        let time = RESUME_TIME + load::time_for_memory(cluster);
        match cluster.call(slot, &ResumeJob { job, restarts }, time) {
            Ok(Resumption::Settled) => return,
            Ok(Resumption::Unable) => {}
            Err(error) => log::info!("the takeover of job {job} failed: {error}"),
        }
        if !is_current(cluster, record) {
            return;
        }
    }
}

/// The possible new homes of a job with checkpoints, best first. A suitable CPU matters more than
/// a copy, which only saves a transfer. A node on which the restore has just failed is the last
/// resort, and one that cannot run the job is asked only so that it logs the reason.
fn restorers(cluster: &Cluster, record: &JobRecord) -> Vec<u32> {
    let (last, state) = (record.checkpoints.last.clone().unwrap_or_default(), cluster.state());
    let needs = Demand::of_checkpoint(&last, state.machines.features(record.home));
    let has_failed = record.is_restored_run() && record.main_pid() == 0 && !record.is_lent_run();
    let mut nodes: Vec<_> = state.targets().collect();
    nodes.retain(|(slot, info)| !info.refuses_guests || *slot == record.home);
    nodes.sort_by_key(|(slot, info)| {
        let has_copy = record.checkpoints.holders().contains(slot);
        let (is_old_home, fit) = (*slot == record.home, needs.fit(state.machines.features(*slot)));
        (
            fit.is_barred(),
            has_failed && is_old_home,
            info.mem_free < last.total_bytes,
            fit.rank(),
            (!has_copy, !is_old_home, info.jobs),
        )
    });
    nodes.into_iter().map(|(slot, _)| slot).collect()
}

/// The new home for a job of `old_home`, on which the job is no guest. `None` if it has to wait for
/// a node that takes guests.
fn candidate(cluster: &Cluster, old_home: u32) -> Option<u32> {
    let (state, own) = (cluster.state(), cluster.node.own());
    let candidates: Vec<_> = state
        .targets()
        .map(|(slot, mut info)| {
            info.refuses_guests &= slot != old_home;
            let jobs = info.jobs;
            (slot, info, jobs)
        })
        .collect();
    // A drained node may have reported that it is safe to power off.
    let is_open = !state.cordons.is_drained(own) && (own == old_home || !state.refuses_guests(own));
    load::best(&candidates, 0).or(is_open.then_some(own))
}

/// Has a majority store a change to the current run that no takeover may miss, such as the start of
/// a move or a checkpoint. This node has the record already.
pub(crate) fn is_accepted(cluster: &Arc<Cluster>, record: &JobRecord) -> bool {
    grants::claim(cluster, grants::basis(cluster, record), record)
}

/// Why this node may not start a run.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Unclaimed {
    #[error("this node has a newer record")]
    Outdated,
    #[error("another node may still be running it")]
    Contested,
    #[error("it has ended while a node with an old record of it was away")]
    Revoked,
    /// Only in this case is the run in the job table, and has to be ended.
    #[error("a majority did not accept its new home")]
    Unaccepted,
}

/// Obtains the right to start the run in `record` here. The caller has confirmed that the previous
/// run is over.
pub(crate) fn claim(cluster: &Arc<Cluster>, record: &JobRecord) -> Result<(), Unclaimed> {
    // Only its user continues a job that is known to have ended.
    let before = cluster.job(record.job).filter(|it| !grants::has_ended(it));
    if before.is_some_and(|it| is_revoked(cluster, &it)) {
        return Err(Unclaimed::Revoked);
    }
    let after = evidence::predecessor(cluster, record)?;
    if !cluster.state().jobs.merge(record.clone()) {
        return Err(Unclaimed::Outdated);
    }
    grants::claim(cluster, after, record).then_some(()).ok_or(Unclaimed::Unaccepted)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::record::checkpoints::Stored;
    use crate::cluster::record::tests::record;
    use holon_api::service::Mode;

    #[test]
    fn jobs_that_no_node_takes_do_not_starve_others() {
        let cluster = crate::daemon::tests::daemon().cluster.clone();
        let round = |count| {
            let state = &mut cluster.state();
            state.deciding.clear();
            let chosen = choose(state, (1..=count).map(|job| record(job, 1)).collect());
            Vec::from_iter(chosen.iter().map(|it| it.job))
        };
        for _ in 0..5 {
            assert_eq!([round(16), round(16)].concat(), Vec::from_iter(1..=16));
        }
        assert_eq!([round(17)[0], round(17)[0]], [17, 17]);
    }

    #[test]
    fn a_node_whose_daemon_is_stopped_keeps_no_other_from_deciding() {
        let cluster = crate::daemon::tests::daemon().cluster.clone();
        cluster.state().up.extend([1, 2]);
        let answer = |slots: &[u32]| {
            let loads = slots.iter().map(|slot| (*slot, load::NodeInfo::default()));
            cluster.state().loads = loads.collect();
            decider(&cluster)
        };
        assert_eq!(answer(&[0, 1, 2]), Some(0));
        assert_eq!(answer(&[1, 2]), Some(1));
        assert_eq!(answer(&[]), None);
    }

    #[test]
    fn a_node_that_refuses_guests_restarts_only_its_own_jobs() {
        let cluster = crate::daemon::tests::daemon().cluster.clone();
        let report = |slot, load, refuses_guests| {
            let info = load::NodeInfo { load, refuses_guests, mem_free: 1, ..Default::default() };
            cluster.state().note_load(slot, info);
        };
        cluster.state().up.insert(1);
        cluster.state().refusal = Some(crate::cluster::nodes::guests::Refusal::OwnerActive);
        report(0, 0.0, true);
        report(1, 9.0, false);
        assert_eq!(candidate(&cluster, 2), Some(1));
        report(1, 9.0, true);
        assert_eq!([0, 1, 2].map(|home| candidate(&cluster, home)), [Some(0), Some(1), None]);
    }

    #[test]
    fn a_holder_restores_a_job_unless_it_has_just_failed_to() {
        let cluster = crate::daemon::tests::daemon().cluster.clone();
        cluster.state().loads = (0..3).map(|slot| (slot, load::NodeInfo::default())).collect();
        let mut job = record(7, 2);
        job.checkpoints.last = Some(Stored { holders: vec![1, 2], ..Stored::default() });
        assert_eq!(restorers(&cluster, &job), [2, 1, 0]);
        let restored =
            crate::cluster::record::checkpoints::Restored { run: 0, number: 0, log_len: 0 };
        (job.checkpoints.restored, job.forge().main_pid) = (Some(restored), 0);
        assert_eq!(restorers(&cluster, &job), [1, 0, 2]);
    }

    #[test]
    fn a_restore_needs_a_suitable_cpu_but_a_restart_does_not() {
        let cluster = crate::daemon::tests::daemon_of(5).cluster.clone();
        let cpus = ["aes fma", "abm", "abm aes", "abm aes fma avx", "abm aes fma"];
        crate::cluster::nodes::machines::tests::describe(&cluster, &cpus);
        let info = |jobs| load::NodeInfo { jobs, mem_free: 1, ..Default::default() };
        cluster.state().loads = (0..4).map(|slot| (slot, info(slot))).collect();
        let mut job = record(7, 4);
        job.checkpoints.last = Some(Stored { holders: vec![4, 1], ..Stored::default() });
        assert_eq!(restorers(&cluster, &job), [3, 2, 1, 0]);
        assert_eq!(candidate(&cluster, 4), Some(0));
    }

    #[test]
    fn a_stopped_service_is_not_due() {
        let cluster = crate::daemon::tests::daemon().cluster.clone();
        for (job, mode) in [(1, Mode::Stopped), (2, Mode::Active)] {
            let mut record = record(job, 0).in_state(JobState::Fenced);
            record.service.get_or_insert_default().mode = mode;
            cluster.state().jobs.merge(record);
        }
        assert_eq!(Vec::from_iter(due(&cluster).iter().map(|it| it.job)), [2]);
    }

    #[test]
    fn a_drained_node_restarts_no_job() {
        let cluster = crate::daemon::tests::daemon().cluster.clone();
        assert_eq!(candidate(&cluster, 0), Some(0));
        let cordon = cluster.state().cordons.next(0, Some("fan".into()));
        cluster.state().cordons.hear(0, cordon);
        assert_eq!(candidate(&cluster, 0), None);
    }
}
