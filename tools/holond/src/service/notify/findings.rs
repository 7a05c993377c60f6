//! Compares the present state of services, mirrors and nodes with the one that was last reported.

use super::hook;
use crate::cluster::failover::siting;
use crate::cluster::nodes::vitals;
use crate::cluster::record::{JobRecord, JobState};
use crate::cluster::state::State;
use crate::cluster::{agreement, Cluster};
use holon_api::rows::EventRow;
use holon_api::service::Health;
use holon_api::EventKind;
use holon_cluster_state::notices::{Change, Notice};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// How long an update, a failover or a restart of a daemon may take without being reported.
pub(crate) const PATIENCE: Duration = Duration::from_secs(30);
/// The most subjects in one entry of the log.
const BATCH_MAX: usize = 32;
/// The reported state of a mirror whose stale copy a backup explains.
const BACKUP: &str = "backup";

/// What a service's record says about it.
enum Condition {
    Works,
    /// Its first check is pending.
    Starts,
    Fails(String),
    /// This is trouble only if it lasts.
    Waits(String),
}

/// The reported state of a service, which the log stores.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
#[serde(default)]
struct Reported {
    is_healthy: Option<bool>,
    /// The failures while it was last healthy. A further one may be over before it is seen.
    failures: u32,
    home: u32,
    /// Its restarts, not counting moves.
    runs: u32,
}

/// The state of one subject, and how its change is reported.
#[derive(Default)]
struct Finding {
    state: Option<String>,
    events: Vec<EventRow>,
    notices: Vec<Notice>,
}

/// Remembers since when each service has been waiting, by job.
#[derive(Default)]
pub(super) struct Observer(BTreeMap<u32, Instant>);

/// Whether a record is of a service that is expected to answer.
pub(crate) fn is_tended(record: &JobRecord) -> bool {
    siting::should_run(record) && !record.is_in_maintenance()
}

/// Whether there is recent evidence that a service works.
pub(crate) fn works(state: &State, record: &JobRecord) -> bool {
    matches!(condition(state, record), Condition::Works)
}

fn last_failure(record: &JobRecord) -> String {
    record.service.as_ref().and_then(|it| it.last_failure.clone()).unwrap_or_default()
}

fn condition(state: &State, record: &JobRecord) -> Condition {
    let Some(service) = &record.service else { return Condition::Starts };
    let is_running = record.state() == JobState::Running;
    match (service.health_in(record.state()), vitals::doubt(state, record.home)) {
        (Health::Failing, _) if is_running => {
            let why = service.link_problem.as_deref().unwrap_or("its health check fails");
            Condition::Fails(why.into())
        }
        (Health::Failing, _) => Condition::Fails(last_failure(record)),
        _ if !is_running => Condition::Waits("it is not running; see `clusterctl status`".into()),
        (_, Some(fault)) => Condition::Waits(format!("there is no news from its home: {fault}")),
        (Health::Healthy, _) => Condition::Works,
        // Without a check, only a run that lasts ends a series of failures.
        (Health::Unchecked, _) if service.failures > 1 => Condition::Fails(last_failure(record)),
        (Health::Unchecked, _) => Condition::Works,
        _ => Condition::Starts,
    }
}

fn event(kind: EventKind) -> EventRow {
    EventRow { kind: kind.into(), ..EventRow::default() }
}

fn of_service(
    cluster: &Cluster,
    record: &JobRecord,
    now: Condition,
    old: Option<&String>,
) -> Finding {
    let Some(service) = &record.service else { return Finding::default() };
    let (home, runs) = (record.home, record.restarts().saturating_sub(record.moves));
    let old = old.and_then(|it| serde_json::from_str(it).ok());
    let old = old.unwrap_or(Reported { home, runs, ..Reported::default() });
    let (mut new, mut finding) = (old, Finding::default());
    let uid = service.settings.started_by;
    let owner = if uid == 0 { String::new() } else { format!(" of UID {uid}") };
    let label = siting::label(record.job, record.name.as_deref()) + &owner;
    let mut add = |event: EventRow, what: Option<String>| {
        let event = EventRow { job: Some(record.job), ..event };
        let subject = record.name.as_deref().map(|it| ("SERVICE", it));
        let notice = |what| hook::notice(&event, uid, &format!("{label} {what}"), subject);
        finding.notices.extend(what.map(notice));
        finding.events.push(event);
    };
    let has_failed_since = old.is_healthy == Some(true) && service.failures > old.failures;
    let verdict = match now {
        Condition::Fails(why) => Some(Err(why)),
        _ if has_failed_since => Some(Err(last_failure(record))),
        Condition::Works => Some(Ok(())),
        Condition::Starts | Condition::Waits(_) => None,
    };
    new.is_healthy = verdict.as_ref().map(Result::is_ok).or(old.is_healthy);
    if let Some(Err(why)) = verdict.clone().filter(|_| new.is_healthy != old.is_healthy) {
        let what = format!("is unhealthy: {why}");
        add(EventRow { reason: Some(why), ..event(EventKind::ServiceUnhealthy) }, Some(what));
    }
    let [from, to] = [old.home, home].map(|slot| cluster.node.config.name(slot));
    if record.state() == JobState::Running {
        (new.home, new.runs) = (home, runs);
    }
    if new.home != old.home && new.runs != old.runs {
        let what = format!("has failed over from {from} to {to}");
        let (from, to) = (Some(from), Some(to.clone()));
        add(EventRow { from, to, ..event(EventKind::ServiceFailover) }, Some(what));
    }
    if verdict == Some(Ok(())) {
        new.failures = service.failures;
        if old.is_healthy != Some(true) {
            // A first start is no news for the administrator.
            let what = old.is_healthy.map(|_| format!("is healthy again on {to}"));
            add(event(EventKind::ServiceHealthy), what);
        }
    }
    Finding { state: serde_json::to_string(&new).ok(), ..finding }
}

/// A subject that has a state only while it is in trouble. Its events are logged elsewhere.
fn of_trouble(is_bad: bool, event: &EventRow, message: &str, subject: (&str, &str)) -> Finding {
    let notices = vec![hook::notice(event, 0, message, Some(subject))];
    Finding { state: is_bad.then(String::new), notices, events: Vec::new() }
}

/// A mirror with a stale copy on `node`, which was last reported as `old`. `is_backup` asks that
/// node, which may fail.
fn of_mirror(
    name: &str,
    node: Option<String>,
    old: Option<&String>,
    is_backup: impl FnOnce() -> Option<bool>,
) -> Finding {
    let was_planned = old.map(|it| it == BACKUP);
    let (kind, what, state) = match node {
        None => (EventKind::VolumeSynced, "has two current copies again".into(), None),
        Some(node) if was_planned != Some(false) && is_backup().or(was_planned) == Some(true) => {
            (EventKind::VolumeBackup, format!("is being backed up on {node}"), Some(BACKUP))
        }
        Some(node) => (EventKind::VolumeDegraded, format!("has a stale copy on {node}"), Some("")),
    };
    let message = format!("volume {name} {what}");
    let notices = vec![hook::notice(&event(kind), 0, &message, Some(("VOLUME", name)))];
    Finding { state: state.map(Into::into), notices, events: Vec::new() }
}

fn of_mirrors(cluster: &Cluster, old: &BTreeMap<String, String>) -> Vec<(String, Finding)> {
    let volumes: Vec<_> = agreement::read(cluster, |agreed| {
        agreed.volumes.all().map(|(name, it)| (name.clone(), it.stale)).collect()
    });
    let find = |(name, stale): (String, Option<u32>)| {
        let (subject, node) =
            (format!("volume {name}"), stale.map(|it| cluster.node.config.name(it)));
        let is_backup = || crate::volume::is_in_backup(cluster, &name, stale?);
        let finding = of_mirror(&name, node, old.get(&subject), is_backup);
        (subject, finding)
    };
    volumes.into_iter().map(find).collect()
}

fn of_nodes(cluster: &Cluster, old: &BTreeMap<String, String>) -> Vec<(String, Finding)> {
    let find = |slot: u32| {
        let (name, subject) = (cluster.node.config.name(slot), format!("node {slot}"));
        let is_drained = cluster.state().cordons.is_drained(slot);
        let is_expected = is_drained || cluster.state().cordons.is_asleep(slot);
        let is_down = cluster.down_for(slot).is_some_and(|time| {
            old.contains_key(&subject) || time >= cluster.node.time(PATIENCE) && !is_expected
        });
        let (kind, what) = match is_down {
            true => (EventKind::NodeDown, "is down"),
            false => (EventKind::NodeUp, "is up again"),
        };
        (subject, of_trouble(is_down, &event(kind), &format!("{name} {what}"), ("NODE", &name)))
    };
    cluster.node.config.nodes.iter().map(|it| find(it.slot)).collect()
}

impl Observer {
    fn of_services(
        &mut self,
        cluster: &Cluster,
        old: &BTreeMap<String, String>,
    ) -> Vec<(String, Finding)> {
        let (state, waiting) = (cluster.state(), std::mem::take(&mut self.0));
        let find = |record: &JobRecord| {
            let mut now = condition(&state, record);
            if let Condition::Waits(why) = &now {
                let since = waiting.get(&record.job).copied().unwrap_or_else(Instant::now);
                self.0.insert(record.job, since);
                if since.elapsed() >= cluster.node.time(PATIENCE) {
                    now = Condition::Fails(why.clone());
                }
            }
            let subject = format!("service {} {}", record.job, record.started);
            let finding = of_service(cluster, record, now, old.get(&subject));
            (subject, finding)
        };
        state.jobs.all().filter(|it| is_tended(it)).map(find).collect()
    }

    /// The entry that reports what has changed, and the events to log once it has taken effect.
    pub(super) fn report(&mut self, cluster: &Cluster) -> Option<(Change, Vec<EventRow>)> {
        let (revision, old, is_heard) =
            super::read(cluster, |it| (it.revision, it.states.clone(), !it.listeners.is_empty()));
        self.compare(cluster, revision, &old, is_heard)
    }

    fn compare(
        &mut self,
        cluster: &Cluster,
        revision: u64,
        old: &BTreeMap<String, String>,
        is_heard: bool,
    ) -> Option<(Change, Vec<EventRow>)> {
        // A subject that no longer exists is forgotten without a report.
        let mut all = BTreeMap::from_iter(old.keys().map(|it| (it.clone(), Finding::default())));
        all.extend(self.of_services(cluster, old));
        if is_heard {
            all.extend(of_mirrors(cluster, old).into_iter().chain(of_nodes(cluster, old)));
        }
        all.retain(|subject, it| it.state.as_ref() != old.get(subject));
        // The services of other users must not hold up what concerns root.
        let mut all = Vec::from_iter(all);
        all.sort_by_key(|(_, it)| it.notices.iter().all(|it| it.uid != 0));
        let (mut states, mut notices, mut events) = (BTreeMap::new(), Vec::new(), Vec::new());
        for (subject, finding) in all.into_iter().take(BATCH_MAX) {
            states.insert(subject, finding.state);
            notices.extend(finding.notices);
            events.extend(finding.events);
        }
        (!states.is_empty()).then_some((Change::Report { revision, states, notices }, events))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::record::tests::record;
    use holon_api::service::Mode;
    use holon_cluster_state::notices::Notices;
    use std::sync::Arc;

    /// The leader node1, and a service without a check on node2.
    struct Scene(Arc<Cluster>, Observer, Notices);

    impl Scene {
        fn new() -> Self {
            let cluster = crate::daemon::tests::daemon().cluster.clone();
            for slot in [1, 2] {
                cluster.state().peer_up(slot);
                cluster.state().note_load(slot, Default::default());
            }
            let (name, service) = (Some("db".into()), Some(Box::default()));
            assert!(cluster.state().jobs.merge(JobRecord { name, service, ..record(7, 1) }));
            let mut scene = Self(cluster, Observer::default(), Notices::default());
            assert_eq!(scene.after(|_| {}), (vec!["service-healthy".into()], vec![]));
            scene
        }

        /// The types of the events, and the messages for the hook.
        fn after(&mut self, change: impl FnOnce(&mut JobRecord)) -> (Vec<String>, Vec<String>) {
            let Self(cluster, observer, log) = self;
            cluster.state().jobs.change(7, change);
            let report = observer.compare(cluster, log.revision, &log.states, true);
            let Some((change, events)) = report else { return Default::default() };
            assert!(log.apply(&change));
            let Change::Report { notices, .. } = change else { unreachable!() };
            let messages = notices.iter().map(|it| it.variables["HOLON_MESSAGE"].clone());
            (events.into_iter().map(|it| it.kind).collect(), messages.collect())
        }
    }

    fn crash(record: &mut JobRecord) {
        record.change_service(|it| it.note_failure(1, true, "it crashed".into()));
    }

    #[test]
    fn the_death_of_a_home_is_reported_by_another_node() {
        let mut scene = Scene::new();
        scene.0.state().peer_down(1, false);
        assert!(!works(&scene.0.state(), &record_of_service()));
        assert_eq!(scene.after(|_| {}), Default::default(), "it may fail over in time");
        let long_ago = Instant::now() - PATIENCE;
        scene.0.state().down_since.insert(1, long_ago);
        scene.1 = Observer([(7, long_ago)].into());
        let (events, messages) = scene.after(|_| {});
        assert_eq!((events, &*messages[0]), (vec!["service-unhealthy".into()], "node2 is down"));
        scene.1 = Observer::default();
        scene.0.state().down_since.insert(1, Instant::now());
        assert_eq!(scene.after(|_| {}), Default::default(), "a new leader repeats nothing");
        let (events, messages) = scene.after(|it| (it.home, it.forge().restarts) = (2, 1));
        assert_eq!(events, ["service-failover", "service-healthy"]);
        assert_eq!(messages[0], "service db (job 7) has failed over from node2 to node3");
        scene.0.state().peer_up(1);
        assert_eq!(scene.after(|_| {}).1, ["node2 is up again"]);
    }

    fn record_of_service() -> JobRecord {
        JobRecord { service: Some(Box::default()), ..record(7, 1) }
    }

    #[test]
    fn a_short_crash_is_seen_and_a_crash_loop_is_reported_once() {
        let mut scene = Scene::new();
        assert_eq!(scene.after(crash).1, ["service db (job 7) is unhealthy: it crashed"]);
        assert_eq!(scene.after(|_| {}).1, ["service db (job 7) is healthy again on node2"]);
        assert_eq!(scene.after(crash).0, ["service-unhealthy"]);
        for state in [JobState::Fenced, JobState::Starting, JobState::Running] {
            assert_eq!(scene.after(|it| it.forge().state = state), Default::default());
            assert_eq!(scene.after(crash), Default::default());
        }
        assert_eq!(
            scene.after(|it| it.change_service(|it| it.failures = 0)).0,
            ["service-healthy"]
        );
    }

    #[test]
    fn a_backup_is_no_failure_until_its_copy_stays_away() {
        let mut old = None;
        for (is_stale, is_backup, expected) in [
            (true, Some(true), Some("volume-backup")),
            (true, None, None),
            (false, Some(true), Some("volume-synced")),
            (true, Some(true), Some("volume-backup")),
            (true, Some(false), Some("volume-degraded")),
            (false, None, Some("volume-synced")),
            (true, None, Some("volume-degraded")),
        ] {
            let node = is_stale.then(|| "node2".into());
            let Finding { state, notices, .. } = of_mirror("db", node, old.as_ref(), || is_backup);
            let heard = (state != old).then(|| notices[0].variables["HOLON_EVENT"].as_str());
            assert_eq!(heard, expected, "{old:?} {is_stale} {is_backup:?}");
            old = state;
        }
    }

    #[test]
    fn moves_stops_and_maintenance_are_no_trouble() {
        let mut scene = Scene::new();
        let moved = scene.after(|it| (it.home, it.forge().restarts, it.moves) = (2, 1, 1));
        assert_eq!(moved, Default::default());
        for mode in [Mode::Maintenance, Mode::Stopped] {
            assert_eq!(
                scene.after(|it| it.change_service(|it| it.mode = mode)),
                Default::default()
            );
            assert_eq!(scene.after(crash), Default::default());
            assert!(scene.2.states.is_empty());
        }
    }
}
