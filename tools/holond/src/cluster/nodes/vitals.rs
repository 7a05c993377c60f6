//! Finds the connected nodes whose daemon is dead, is wedged or has a hung disk.
//!
//! The module renews the lease on its own, so such a node never looks down. While the cluster has
//! services, each daemon therefore watches its own progress and polls their homes. Safety does not
//! depend on these times, because an [eviction](crate::cluster::failover::lease::eviction) is
//! confirmed.

use super::load::{self, GetLoad, NodeInfo};
use crate::cluster::record::life::Event;
use crate::cluster::record::JobRecord;
use crate::cluster::service::waits_for;
use crate::cluster::state::State;
use crate::cluster::Cluster;
use holon_api::service::{Health, ServiceRow};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::OpenOptions;
use std::io::Write;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The file in the state directory to which the disk's probe writes.
const PROBE: &str = "probe";
/// The pause between probes, and between polls. It is not scaled.
const PERIOD: Duration = Duration::from_secs(5);
const POLL_TIME: Duration = Duration::from_secs(5);
/// A daemon is stalled while a probe or a tick has taken longer than this.
const STALL_TIME: Duration = Duration::from_secs(10);
/// For how long the result of a poll is trusted.
const RECENT_TIME: Duration = Duration::from_secs(15);
/// For how long a home has to fail its polls before it loses its services. That leaves time for a
/// restart or an upgrade, and so applies as it is unless the scaled minimum is longer.
const PATIENCE: Duration = Duration::from_secs(60);
const PATIENCE_MIN: Duration = Duration::from_secs(20);

/// Why a daemon that answers cannot look after services.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Stall {
    #[error("the disk of /var/lib/holon does not respond")]
    Disk,
    #[error("holond is stuck")]
    Tick,
}

/// Why a node has failed a poll.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Fault {
    #[error("holond does not respond")]
    Silent,
    #[error("holond keeps restarting")]
    Restarting,
    #[error(transparent)]
    Stalled(Stall),
    #[error("the node is down")]
    Down,
}

/// The progress of this daemon, and the polls of others.
#[derive(Default)]
pub(crate) struct Vitals {
    /// By when the next tick has to begin, and the current probe has to end.
    tick_due: Option<Instant>,
    probe_due: Option<Instant>,
    watches: BTreeMap<u32, Watch>,
}

/// The scaled times.
#[derive(Clone, Copy)]
struct Times {
    /// The longest time between two results while this daemon is running.
    round: Duration,
    recent: Duration,
    patience: Duration,
}

impl Times {
    fn of(cluster: &Cluster) -> Self {
        let [poll, recent, patience] =
            [POLL_TIME, RECENT_TIME, PATIENCE_MIN].map(|it| cluster.node.time(it));
        Self { round: PERIOD + poll, recent, patience: patience.max(PATIENCE) }
    }
}

/// The polls of one node.
struct Watch {
    polled: Instant,
    /// The life in its last reply, and whether the reply before that had another.
    life: Option<(u64, bool)>,
    /// The fault of the last poll, and for how long all polls have failed.
    fault: Option<(Fault, Duration)>,
    works_until: Instant,
    failed_until: Instant,
}

impl Watch {
    fn new(now: Instant) -> Self {
        Self { polled: now, life: None, fault: None, works_until: now, failed_until: now }
    }

    fn judge(&mut self, reply: Option<&NodeInfo>) -> Option<Fault> {
        let Some(info) = reply else { return Some(Fault::Silent) };
        let (life, was_new) = self.life.unwrap_or((info.life, false));
        self.life = Some((info.life, life != info.life));
        let is_looping = was_new && life != info.life;
        info.stall.map(Fault::Stalled).or(is_looping.then_some(Fault::Restarting))
    }

    fn note(&mut self, now: Instant, reply: Option<&NodeInfo>, times: Times) {
        // The time in which this daemon was stopped does not count against the other one.
        let elapsed = now.duration_since(self.polled).min(times.round);
        let missed = self.fault.map_or(Duration::ZERO, |(_, missed)| missed + elapsed);
        (self.polled, self.failed_until) = (now, now);
        self.fault = self.judge(reply).map(|fault| (fault, missed));
        if self.fault.is_none() {
            self.works_until = now + times.recent;
        } else if missed >= times.patience {
            self.failed_until = now + times.recent;
        }
    }
}

impl Vitals {
    /// Whether a connected peer has failed its polls for so long that it may lose its services.
    pub(crate) fn has_failed(&self, slot: u32) -> bool {
        self.watches.get(&slot).is_some_and(|it| Instant::now() < it.failed_until)
    }

    /// Whether a failed peer's daemon answers at times, but never lives for long.
    pub(crate) fn keeps_crashing(&self, slot: u32) -> bool {
        let has_restarted = |it: &Watch| it.life.is_some_and(|(_, is_new)| is_new);
        self.has_failed(slot) && self.watches.get(&slot).is_some_and(has_restarted)
    }

    pub(crate) fn forget(&mut self, slot: u32) {
        self.watches.remove(&slot);
    }
}

/// See [`Vitals::has_failed`].
pub(crate) fn has_failed(cluster: &Cluster, slot: u32) -> bool {
    cluster.state().vitals.has_failed(slot)
}

/// Like [`has_failed`], but asks the node once more, for a caller that is about to end a run there.
/// The verdict outlasts a daemon's return by up to a round, in which the node can get new runs.
pub(crate) fn still_fails(cluster: &Arc<Cluster>, slot: u32) -> bool {
    has_failed(cluster, slot) && {
        load::poll(cluster, &[slot]);
        !cluster.state().loads.contains_key(&slot)
    }
}

/// Whether a job is a service that has to leave its failed home. One in maintenance stays, because
/// a move could interrupt its repair. So does one whose next run would only wait for another.
pub(crate) fn is_abandoned(state: &State, record: &JobRecord) -> bool {
    let evicted = || {
        let mut evicted = record.clone();
        evicted.note(Event::Homeless);
        evicted
    };
    is_checked(record)
        && state.vitals.has_failed(record.home)
        && (record.moving_to.is_some() || waits_for(state, &evicted()).is_none())
}

fn is_checked(record: &JobRecord) -> bool {
    record.is_service() && !record.state().is_over() && !record.is_in_maintenance()
}

fn services(state: &State) -> impl Iterator<Item = &JobRecord> {
    state.jobs.all().filter(|it| it.live_service().is_some() && !it.is_stopped())
}

fn has_services(cluster: &Cluster) -> bool {
    services(&cluster.state()).next().is_some()
}

fn own_stall(state: &State) -> Option<Stall> {
    let is_late = |due: Option<Instant>| due.is_some_and(|it| it <= Instant::now());
    let Vitals { tick_due, probe_due, .. } = state.vitals;
    let stall = is_late(probe_due).then_some(Stall::Disk);
    stall.or(is_late(tick_due).then_some(Stall::Tick)).filter(|_| services(state).next().is_some())
}

/// Why this node cannot look after services, if there are any.
pub(crate) fn stall(cluster: &Cluster) -> Option<Stall> {
    own_stall(&cluster.state())
}

/// Why the records of a home's services may be out of date, unless it has recently shown that it
/// runs their checks.
pub(crate) fn doubt(state: &State, home: u32) -> Option<Fault> {
    match state.vitals.watches.get(&home) {
        _ if home == state.own => own_stall(state).map(Fault::Stalled),
        _ if !state.up.contains(&home) => Some(Fault::Down),
        Some(watch) if Instant::now() < watch.works_until => None,
        Some(watch) => Some(watch.fault.map_or(Fault::Silent, |(fault, _)| fault)),
        // Its service or its session has just begun.
        None => (!state.loads.contains_key(&home)).then_some(Fault::Silent),
    }
}

/// Withdraws the claim that a service is healthy, unless there is recent evidence for it.
pub(crate) fn correct(state: &State, home: u32, row: &mut ServiceRow) {
    if let Some(fault) = doubt(state, home).filter(|_| row.health == Health::Healthy) {
        row.health = Health::Failing;
        row.last_failure = Some(format!("there is no recent check from its home: {fault}"));
    }
}

/// The lines of `clusterctl status` about the services that no daemon looks after.
pub(crate) fn warnings(cluster: &Cluster) -> Vec<String> {
    let (state, patience) = (cluster.state(), Times::of(cluster).patience.as_secs());
    let describe = |record: &JobRecord| {
        let fault = doubt(&state, record.home).filter(|it| *it != Fault::Down)?;
        let (job, home) = (record.job, cluster.node.config.name(record.home));
        let outlook = match state.is_incompatible(record.home) {
            true => "that node's release keeps it there".into(),
            false => format!("it moves after {patience} s if another node can start it"),
        };
        let fix = match fault {
            Fault::Stalled(Stall::Disk) => "repair the disk",
            _ => "run `systemctl restart holond` there",
        };
        Some(format!(
            "job {job} is not being checked on {home}: {fault}; {outlook}; {fix}, or power {home} \
             off"
        ))
    };
    services(&state).filter(|it| is_checked(it)).filter_map(describe).collect()
}

/// Records that the daemon's periodic work, which starts the health checks, is going on.
pub(crate) fn note_tick(cluster: &Cluster) {
    cluster.state().vitals.tick_due = Some(Instant::now() + cluster.node.time(STALL_TIME));
}

/// Starts the threads, which sleep while there is no service.
pub(crate) fn start(cluster: &Arc<Cluster>) -> std::io::Result<()> {
    let spawn = |name: &str, work: fn(&Arc<Cluster>)| {
        let cluster = cluster.clone();
        std::thread::Builder::new().name(name.into()).spawn(move || repeat(&cluster, work))
    };
    spawn("disk-probe", |cluster| probe(cluster))?;
    spawn("home-polls", poll).map(drop)
}

fn repeat(cluster: &Arc<Cluster>, work: fn(&Arc<Cluster>)) {
    let changes = cluster.state().jobs.watch_if(JobRecord::is_service);
    loop {
        while !has_services(cluster) {
            cluster.state().vitals.watches.clear();
            if changes.recv().is_err() {
                return;
            }
        }
        work(cluster);
        std::thread::sleep(PERIOD);
    }
}

fn probe(cluster: &Cluster) {
    cluster.state().vitals.probe_due = Some(Instant::now() + cluster.node.time(STALL_TIME));
    let path = cluster.node.state_dir.join(PROBE);
    let file = OpenOptions::new().write(true).create(true).truncate(false).open(path);
    // An error is an answer too. The daemon can still end a run, and reports a full disk elsewhere.
    let _ = file.and_then(|mut file| file.write_all(b"\n").and_then(|()| file.sync_data()));
    cluster.state().vitals.probe_due = None;
}

/// The peers that may have a run of a service. After a failed claim, no record names the node that
/// has the grant, so these include all that seem to have a fault.
fn watched(cluster: &Cluster) -> Vec<u32> {
    let mut slots = BTreeSet::from_iter(load::silent(cluster));
    let mut state = cluster.state();
    for record in services(&state).filter(|it| !it.state().is_over()) {
        slots.extend([record.home].into_iter().chain(record.moving_to));
    }
    state.vitals.watches.retain(|slot, it| slots.contains(slot) || it.fault.is_some());
    slots.extend(state.vitals.watches.keys());
    slots.into_iter().filter(|slot| state.up.contains(slot)).collect()
}

fn poll(cluster: &Arc<Cluster>) {
    let times = Times::of(cluster);
    for (slot, reply) in cluster.start_calls(&watched(cluster), &GetLoad, POLL_TIME) {
        let (mut state, now, reply) = (cluster.state(), Instant::now(), reply.ok());
        if state.up.contains(&slot) {
            let watch = state.vitals.watches.entry(slot).or_insert_with(|| Watch::new(now));
            watch.note(now, reply.as_ref(), times);
        }
        reply.into_iter().for_each(|info| state.note_load(slot, info));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::record::tests::record;
    use crate::daemon::tests::{daemon, daemon_storing_in};
    use crate::rpc::CallError;

    fn add_service(cluster: &Cluster, home: u32) {
        let service = JobRecord { service: Some(Box::default()), ..record(7, home) };
        assert!(cluster.state().jobs.merge(service));
    }

    /// The second at which a node first counts as failed, if it is polled at these.
    fn failure(
        seconds: impl IntoIterator<Item = u64>,
        reply: impl Fn(u64) -> Option<NodeInfo>,
    ) -> Option<u64> {
        let (start, times) = (Instant::now(), Times::of(&daemon().cluster));
        let mut watch = Watch::new(start);
        seconds.into_iter().find(|second| {
            let now = start + Duration::from_secs(*second);
            watch.note(now, reply(*second).as_ref(), times);
            now < watch.failed_until
        })
    }

    fn alive(life: u64) -> NodeInfo {
        NodeInfo { life, ..NodeInfo::default() }
    }

    #[test]
    fn a_home_fails_after_a_minute_of_any_fault() {
        let every = || (0..600).step_by(5);
        assert_eq!(failure(every(), |at| (at < 20).then(|| alive(1))), Some(80));
        let hung = NodeInfo { stall: Some(Stall::Disk), ..alive(1) };
        assert_eq!(failure(every(), |_| Some(hung.clone())), Some(60));
        assert_eq!(failure(every(), |at| Some(alive(at))), Some(70), "it crashes again and again");
    }

    #[test]
    fn restarts_and_the_pauses_of_the_observer_are_no_failure() {
        let restarting = |at: u64| (at % 100 >= 55).then(|| alive(at / 100));
        assert_eq!(failure((0..600).step_by(5), restarting), None);
        assert_eq!(failure([0, 1000, 1005], |_| None), None);
    }

    #[test]
    fn a_silent_home_is_doubted_and_watched_until_it_answers_or_is_down() {
        let cluster = daemon().cluster.clone();
        assert!(cluster.fake_peers.set(Box::new(|_, _, _| Err(CallError::TimedOut))).is_ok());
        add_service(&cluster, 1);
        for slot in [1, 2] {
            cluster.state().peer_up(slot);
            cluster.state().note_load(slot, alive(1));
        }
        assert_eq!((watched(&cluster), warnings(&cluster)), (vec![1], vec![]));
        let health = || {
            let mut row = ServiceRow { health: Health::Healthy, ..ServiceRow::default() };
            correct(&cluster.state(), 1, &mut row);
            row.health
        };
        assert_eq!(health(), Health::Healthy);
        poll(&cluster);
        assert_eq!(health(), Health::Failing);
        assert!(warnings(&cluster)[0].contains("on node2: holond does not respond"));
        assert!(!has_failed(&cluster, 1));
        cluster.state().vitals.watches.get_mut(&1).expect("watched").fault =
            Some((Fault::Silent, PATIENCE));
        poll(&cluster);
        let service = cluster.job(7).expect("known");
        assert!(is_abandoned(&cluster.state(), &service));
        assert!(!is_abandoned(&cluster.state(), &record(8, 1)), "other jobs keep running");
        cluster.state().jobs.change(7, |it| it.home = 2);
        poll(&cluster);
        assert!(has_failed(&cluster, 1), "it may still have the grant");
        cluster.state().peer_down(1, false);
        assert!(!has_failed(&cluster, 1));
        assert_eq!(doubt(&cluster.state(), 1), Some(Fault::Down));
    }

    fn make_failed(cluster: &Cluster, slot: u32) {
        let (mut state, now) = (cluster.state(), Instant::now());
        state.peer_up(slot);
        let watch = Watch { failed_until: now + PATIENCE, ..Watch::new(now) };
        state.vitals.watches.insert(slot, watch);
    }

    #[test]
    fn a_daemon_that_has_returned_since_the_last_poll_loses_no_run() {
        let still_fails_with = |reply: Option<NodeInfo>| {
            let cluster = daemon().cluster.clone();
            let reply = reply.map(|it| serde_json::to_vec(&Ok::<_, ()>(it)).expect("encodable"));
            let peers = move |_: u32, _: &[u8], _: &[u8]| reply.clone().ok_or(CallError::TimedOut);
            assert!(cluster.fake_peers.set(Box::new(peers)).is_ok());
            assert!(!still_fails(&cluster, 1));
            make_failed(&cluster, 1);
            still_fails(&cluster, 1)
        };
        assert!(still_fails_with(None));
        assert!(still_fails_with(Some(NodeInfo { stall: Some(Stall::Disk), ..alive(1) })));
        assert!(!still_fails_with(Some(alive(2))));
    }

    #[test]
    fn a_service_stays_on_a_failed_home_until_its_prerequisite_works_elsewhere() {
        let cluster = daemon().cluster.clone();
        add_service(&cluster, 1);
        make_failed(&cluster, 1);
        let mut web = JobRecord { service: Some(Box::default()), ..record(8, 1) };
        web.change_service(|it| it.settings.after = vec!["db".into()]);
        let mut state = cluster.state();
        state.jobs.change(7, |it| (it.name, it.forge().main_pid) = (Some("db".into()), 2));
        assert!(!is_abandoned(&state, &web));
        state.jobs.change(7, |it| it.home = 0);
        assert!(is_abandoned(&state, &web));
    }

    #[test]
    fn the_greeting_of_a_daemon_that_keeps_crashing_does_not_count() {
        let (cluster, now) = (daemon().cluster.clone(), Instant::now());
        let mut state = cluster.state();
        state.peer_up(1);
        for is_new in [false, true] {
            let (life, failed_until) = (Some((1, is_new)), now + PATIENCE);
            state.vitals.watches.insert(1, Watch { life, failed_until, ..Watch::new(now) });
            state.note_load(1, alive(2));
            assert_eq!(state.loads.contains_key(&1), !is_new);
        }
    }

    #[test]
    fn a_node_whose_disk_hangs_says_so_and_decides_nothing() {
        let dir = tempfile::tempdir().expect("a directory");
        let cluster = daemon_storing_in(dir.path(), 3, 0).cluster.clone();
        cluster.state().vitals.probe_due = Some(Instant::now());
        assert_eq!(stall(&cluster), None, "there is no service");
        add_service(&cluster, 0);
        let is_offered = || {
            load::refresh_loads(&cluster);
            cluster.state().loads.contains_key(&0)
        };
        assert!(!is_offered());
        assert_eq!(doubt(&cluster.state(), 0), Some(Fault::Stalled(Stall::Disk)));
        probe(&cluster);
        assert!(is_offered() && dir.path().join(PROBE).exists());
        cluster.state().vitals.tick_due = Some(Instant::now());
        assert_eq!(stall(&cluster), Some(Stall::Tick));
        note_tick(&cluster);
        assert_eq!(doubt(&cluster.state(), 0), None);
    }
}
