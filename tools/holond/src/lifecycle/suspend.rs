//! Prepares this node for a suspend or hibernation, and undoes that when it wakes. Guests leave as
//! in a shutdown, but the jobs of this home stay, with all their processes and memory.
//!
//! `holond-suspend.service` calls [`run`] before `sleep.target`, for which systemd waits without a
//! limit. NetworkManager takes its links down earlier, on logind's `PrepareForSleep`, and a delay
//! inhibitor would only run in parallel with that. It does wait for its `pre-down` scripts, so one
//! of those calls [`run`] too. The second caller waits for the first.
//!
//! Safety depends on none of this: to its peers, an unprepared node that sleeps has failed.

use super::shutdown::{self, END_TIME};
use crate::cluster::failover::siting;
use crate::cluster::nodes::cordons::{self, CordonUpdate};
use crate::cluster::record::{JobRecord, JobState};
use crate::config;
use crate::drain::{announce_cordon, evacuate};
use crate::host::{logind, systemd, tasks};
use crate::job::{list, Jobs};
use crate::migrate::executor::{self, Move, Outcome, Progress};
use crate::migrate::requests::Migrate;
use crate::swap::scope;
use anyhow::Result;
use holon_api::frame::Connection;
use holon_api::request::{Reply, Request};
use holon_api::rows::ProcessRow;
use holon_api::ApiError;
use parking_lot::Mutex;
use sched_migrate::Departures;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The reason that is shown for the cordon.
const ASLEEP: &str = "asleep";
/// The units that put the machine to sleep. Their start jobs last until it has woken.
const SLEEP_UNITS: [&str; 4] = [
    "systemd-suspend.service",
    "systemd-hibernate.service",
    "systemd-hybrid-sleep.service",
    "systemd-suspend-then-hibernate.service",
];
const LOGIND_TIME: Duration = Duration::from_secs(10);
/// The interval for polling the processes of this home, and the end of the sleep.
const LOOK_TIME: Duration = Duration::from_secs(1);
/// How long other nodes get to restart the jobs that were given back, at timescale 1.
const RESTART_TIME: Duration = Duration::from_secs(10);
const ROOT: u32 = 0;

/// Whether the node has been prepared. Locked while that is done or undone.
static IS_PREPARED: Mutex<bool> = Mutex::new(false);

/// `holond suspend`. Does nothing unless the machine is about to sleep.
pub fn run() -> Result<()> {
    let path = Path::new(config::PATH);
    if !path.exists() || !is_under_way()? {
        return Ok(());
    }
    let time = config::shutdown_drain(path);
    if let Err(error) = shutdown::ask_daemon(|timeout_ms| Request::Suspend { timeout_ms }, time) {
        log::warn!("the other nodes will treat this one as failed while it sleeps: {error:#}");
    }
    Ok(())
}

/// Whether a sleep has been announced, and has neither ended nor been abandoned.
fn is_under_way() -> Result<bool> {
    // logind knows first, but need not be installed.
    let is_announced = logind::is_preparing_for_sleep(LOGIND_TIME).unwrap_or(false);
    Ok(is_announced || systemd::has_any_job(&SLEEP_UNITS)?)
}

/// The daemon's part of a suspend.
pub(crate) fn serve(
    jobs: &Arc<Jobs>,
    connection: &Connection,
    time: Duration,
) -> Result<(), ApiError> {
    let mut is_prepared = IS_PREPARED.lock();
    if !std::mem::replace(&mut *is_prepared, true) {
        let (cordon, waking) = (close(jobs), jobs.clone());
        // It gets the lock only after the preparation.
        tasks::spawn(move || await_waking(&waking, cordon));
        settle(jobs, connection, Instant::now() + time)?;
    }
    let _ = connection.send(&Reply::Done { note: String::new() });
    Ok(())
}

/// Does what has to precede the sleep of a cordoned node, at most until `end`.
fn settle(jobs: &Arc<Jobs>, connection: &Connection, end: Instant) -> Result<(), ApiError> {
    let has_peers = jobs.cluster.all_up().len() > 1;
    let prepared = if has_peers { prepare(jobs, connection, end) } else { Ok(()) };
    // Even without peers, the cordon recalls lent jobs, and returns those of other clusters.
    let ours = || jobs.cluster.state().jobs.alive_at(jobs.node.own());
    wait_while(jobs, end, || ours().iter().any(|it| it.account.is_tenant || it.is_lent_run()));
    prepared
}

/// Announces the sleep with a cordon and returns that, unless this node is shutting down. The
/// processes of this home stop leaving it, or they could never all be gathered.
fn close(jobs: &Jobs) -> Option<CordonUpdate> {
    let own = jobs.node.own();
    let update = jobs.cluster.state().cordons.for_sleep(own, ASLEEP)?;
    cordons::set_departures(jobs.node.device.as_deref(), Departures::Evacuating);
    cordons::apply(&jobs.cluster, own, update.clone());
    announce_cordon(&jobs.cluster, own, &update);
    Some(update)
}

/// Reopens the node after the sleep. This polls, because a sleep that is abandoned before
/// `sleep.target` starts and stops no unit.
fn await_waking(jobs: &Jobs, cordon: Option<CordonUpdate>) {
    let mut is_prepared = loop {
        std::thread::sleep(LOOK_TIME);
        let is_prepared = IS_PREPARED.lock();
        if matches!(is_under_way(), Ok(false)) {
            break is_prepared;
        }
    };
    *is_prepared = false;
    if systemd::shutdown_has_begun() {
        return;
    }
    scope::reopen();
    cordons::set_departures(jobs.node.device.as_deref(), Departures::Open);
    // This also ends the sessions with the homes of guests that were killed, if they have lasted.
    cordons::update_module(&jobs.cluster);
    if let Some(cordon) = cordon {
        announce_cordon(&jobs.cluster, jobs.node.own(), &cordon.woken());
    }
}

/// Whether a job of this home should continue elsewhere. A service must stay available, the cordon
/// recalls a lent job, and a job whose home has moved here is a guest. If the lease can lapse, that
/// kills restartable jobs.
fn leaves(record: &JobRecord, lease_lapses: bool) -> bool {
    record.is_service()
        || record.is_lent_run()
        || record.moves != 0 && !record.uses_home_disk()
        || record.runs_again() && lease_lapses
}

fn prepare(jobs: &Arc<Jobs>, connection: &Connection, end: Instant) -> Result<(), ApiError> {
    let cluster = &jobs.cluster;
    let lease_lapses = cluster.others_may_decide(cluster.all_up());
    let say = |line| drop(connection.send(&Reply::Progress { line }));
    let moved = evacuate::until(cluster, end, || {
        let moved = std::thread::scope(|scope| {
            scope.spawn(|| send_away(jobs, lease_lapses, end));
            scope.spawn(|| gather(jobs, |it| !leaves(it, lease_lapses), end));
            evacuate::move_guests(cluster, connection, end)
        });
        // A job that has failed to leave at the last moment gets additional time.
        gather(jobs, |_| true, end.max(Instant::now() + END_TIME)).into_iter().for_each(say);
        moved
    });
    let stored = evacuate::wait_for_stored(cluster, connection, end);
    // This comes second, because the memory that has just returned may have been swapped out.
    if let Some(device) = &jobs.node.device {
        shutdown::recall_memory(device, end, say);
    }
    shutdown::lose_guests(jobs, say);
    moved.and(stored)
}

/// Moves the homes of the jobs that leave, and has other nodes restart those that cannot move.
fn send_away(jobs: &Arc<Jobs>, lease_lapses: bool, end: Instant) {
    let (cluster, own) = (&jobs.cluster, jobs.node.own());
    if let Err(error) = evacuate::move_homes_until_waking(jobs, |it| leaves(it, lease_lapses), end)
    {
        log::warn!("cannot move this node's jobs: {error}");
    }
    let sites = siting::for_drain(cluster);
    let has_site = |job: u32| sites.get(&job).is_some_and(|it| it.is_ok());
    let mut stopped = cluster.state().jobs.alive_at(own);
    stopped.retain(|it| it.runs_again() && (lease_lapses || has_site(it.job)));
    let is_chosen = |record: &JobRecord| stopped.iter().any(|it| it.job == record.job);
    shutdown::give_back(jobs, "its home is going to sleep", is_chosen);
    // The others may have no quorum without this node.
    let end = end.min(Instant::now() + jobs.node.time(RESTART_TIME));
    let is_pending = |it: JobRecord| matches!(it.state(), JobState::Fenced | JobState::Starting);
    wait_while(jobs, end, || stopped.iter().filter_map(|it| cluster.job(it.job)).any(is_pending));
}

/// Waits for a change of the job records, at most until `end`.
fn wait_while(jobs: &Jobs, end: Instant, is_pending: impl Fn() -> bool) {
    let news = jobs.cluster.state().jobs.watch();
    while is_pending() && Instant::now() < end {
        let _ = news.recv_timeout(LOOK_TIME);
    }
}

/// Brings the processes of the chosen jobs of this home back, because other nodes kill them when
/// they lose the home. Returns what is still missing at `end`.
fn gather(jobs: &Arc<Jobs>, is_chosen: impl Fn(&JobRecord) -> bool, end: Instant) -> Vec<String> {
    let own = jobs.node.own();
    let mut obstacles = Vec::new();
    loop {
        let mut ours = jobs.cluster.state().jobs.alive_at(own);
        ours.retain(&is_chosen);
        if ours.is_empty() {
            return Vec::new();
        }
        let is_ours = |job: u32| ours.iter().any(|it| it.job == job);
        let plan = |row: &ProcessRow| {
            let from = jobs.node.config.by_name(&row.node)?.slot;
            let request = Migrate { process: row.id, to: own, requester: ROOT };
            (from != own).then_some((row.id, Move { from, request }))
        };
        // Read this first, because a cancelled move may have committed, and yet take one away.
        let counts = jobs.node.device.as_ref().and_then(|device| device.counts().ok());
        let is_leaving = counts.is_some_and(|it| it.leaving != 0);
        let list = list::processes(jobs);
        let heads = list.items.iter().filter(|row| is_ours(row.job) && row.parent == 0);
        let moves: Vec<_> = heads.filter_map(plan).collect();
        if moves.is_empty() && !is_leaving {
            return Vec::new();
        }
        if Instant::now() > end {
            return obstacles;
        }
        obstacles.clear();
        let _ = executor::execute_plan(&jobs.cluster, moves, end, |process, progress| {
            if let Progress::Finished(Outcome::Failed(failed)) = progress {
                let why = failed.error.why;
                obstacles.push(format!("{process} cannot return and will be killed: {why}"));
            }
            Ok::<(), ()>(())
        });
        std::thread::sleep(LOOK_TIME);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::record::checkpoints::Lent;
    use crate::cluster::record::tests::record;
    use crate::job::lent;
    use holon_api::request::Restart;
    use std::os::unix::net::UnixStream;

    #[test]
    fn a_job_sleeps_with_its_home_unless_it_would_be_fenced_or_missed() {
        let fates = |record: &JobRecord| [false, true].map(|lapses| leaves(record, lapses));
        let mut job = record(1, 0);
        assert_eq!(fates(&job), [false, false]);
        job.restart = Restart::Exec;
        assert_eq!(fates(&job), [false, true]);
        job.service = Some(Box::default());
        assert_eq!(fates(&job), [true, true]);
    }

    #[test]
    fn a_single_node_waits_for_its_lent_jobs() {
        let jobs = crate::daemon::tests::daemon_of(1).jobs.clone();
        let connection = Connection::new(UnixStream::pair().expect("sockets").0);
        let waits_for = |time: Duration| {
            let end = Instant::now() + time;
            settle(&jobs, &connection, end).expect("settled");
            Instant::now() >= end
        };
        let mut job = JobRecord { restart: Restart::Exec, ..record(7, 0) };
        job.checkpoints.lent = Some(Lent { run: 0, lender: "desk".into() });
        jobs.cluster.state().jobs.merge(job);
        assert!(waits_for(Duration::from_millis(200)));
        jobs.cluster.state().jobs.change(7, |it| it.forge().restarts += 1);
        assert!(!waits_for(Duration::from_secs(60)), "the job has returned");
    }

    #[test]
    fn the_sleep_of_a_drained_single_node_recalls_its_lent_jobs() {
        let cluster = crate::daemon::tests::daemon_of(1).cluster.clone();
        let drained = cluster.state().cordons.next(0, Some("fan".into()));
        cluster.state().cordons.hear(0, drained);
        assert!(!lent::can_be_recalled(&cluster));
        let asleep = cluster.state().cordons.for_sleep(0, ASLEEP).expect("not shutting down");
        cluster.state().cordons.hear(0, asleep);
        assert!(lent::can_be_recalled(&cluster));
    }
}
