//! The relations between services, and the order in which they start.

use crate::cluster::nodes::vitals;
use crate::cluster::record::{JobRecord, JobState};
use crate::cluster::state::State;
use crate::cluster::table::JobTable;
use holon_api::service::{Health, Mode};
use std::collections::{BTreeSet, VecDeque};
use std::fmt;

/// The live service that `name` means in the `after`, `with` or `apart` of `of`: one that the same
/// user has started, or else one of root. Among several, one that runs as the same user wins.
pub(crate) fn named<'a>(
    all: impl Iterator<Item = &'a JobRecord>,
    of: &JobRecord,
    name: &str,
) -> Option<&'a JobRecord> {
    let user = of.service.as_ref()?.settings.started_by;
    let rank = |it: &'a JobRecord| {
        let owner = it.live_service()?.settings.started_by;
        let is_meant = it.name.as_deref() == Some(name) && [user, 0].contains(&owner);
        is_meant.then_some(((owner == user, it.account.uid == of.account.uid, it.job), it))
    };
    all.filter(|it| it.job != of.job).filter_map(rank).max_by_key(|it| it.0).map(|it| it.1)
}

fn after(record: &JobRecord) -> &[String] {
    record.service.as_ref().map(|it| it.settings.after.as_slice()).unwrap_or_default()
}

/// The names on a shortest cycle of `after` from `start` back to it. `start` takes the place of its
/// job's record in the table.
fn cycle<'a>(table: &'a JobTable, start: &'a JobRecord) -> Option<Vec<&'a str>> {
    let is_other = |it: &&JobRecord| it.job != start.job && it.live_service().is_some();
    let all: Vec<_> = table.all().filter(is_other).chain([start]).collect();
    let mut queue = VecDeque::from([(start, vec![start.name.as_deref()?])]);
    let mut seen = BTreeSet::new();
    while let Some((record, path)) = queue.pop_front() {
        for name in after(record) {
            let next = named(all.iter().copied(), record, name);
            let Some(next) = next.filter(|it| seen.insert(it.job)) else { continue };
            let path = [&path[..], &[name.as_str()]].concat();
            if next.job == start.job {
                return Some(path);
            }
            queue.push_back((next, path));
        }
    }
    None
}

/// Why a service may not have the `after` of the record `new`.
pub(crate) fn check_order(table: &JobTable, new: &JobRecord) -> Result<(), String> {
    // The removal of a service must not prevent updates of those that name it.
    let old = table.get(new.job).map(after).unwrap_or_default();
    let is_unknown =
        |name: &&String| !old.contains(*name) && named(table.all(), new, name).is_none();
    match after(new).iter().find(is_unknown) {
        Some(name) if new.name.as_ref() == Some(name) => Err("it cannot start after itself".into()),
        Some(name) => Err(format!("it is to start after {name}, but no service has that name")),
        None => cycle(table, new).map_or(Ok(()), |names| {
            Err(format!("the start order has a cycle: {}", names.join(" after ")))
        }),
    }
}

/// A service that has to work before another one starts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Prerequisite {
    pub(crate) name: String,
    pub(crate) mode: Mode,
}

impl Prerequisite {
    /// The command that helps.
    pub(crate) fn fix(&self) -> String {
        match self.mode {
            Mode::Active => format!("see `clusterctl service show {}`", self.name),
            _ => format!("run `clusterctl service start {}`", self.name),
        }
    }
}

impl fmt::Display for Prerequisite {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let condition = match self.mode {
            Mode::Active => "not healthy",
            Mode::Stopped => "stopped",
            Mode::Maintenance => "in maintenance",
        };
        write!(f, "{}, which is {condition}", self.name)
    }
}

fn is_running(state: &State, record: &JobRecord) -> bool {
    record.state() == JobState::Running
        && (record.home == state.own || state.up.contains(&record.home))
}

/// What the next run of a service has to wait for, unless it is running.
pub(crate) fn waits_for(state: &State, record: &JobRecord) -> Option<Prerequisite> {
    let service = record.live_service()?;
    if !service.mode.is_active() || service.is_stopping || is_running(state, record) {
        return None;
    }
    let missing = after(record).iter().find_map(|name| {
        let other = named(state.jobs.all(), record, name)?;
        let service = other.live_service()?;
        let works = matches!(service.health_in(other.state()), Health::Healthy | Health::Unchecked)
            && vitals::doubt(state, other.home).is_none()
            && other.main_pid() != 0;
        (!works).then(|| Prerequisite { name: name.clone(), mode: service.mode })
    });
    // Two updates on different nodes can close a cycle, whose members would wait for ever.
    missing.filter(|_| cycle(&state.jobs, record).is_none())
}

/// Whether a job without a run must not be taken over now.
pub(crate) fn is_held(state: &State, record: &JobRecord) -> bool {
    let is_at_rest = record.is_stopped() && record.state() == JobState::Fenced;
    record.moving_to.is_none() && (is_at_rest || waits_for(state, record).is_some())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::record::tests::record;
    use crate::cluster::service::Service;

    fn service(job: u32, name: &str, after: &[&str]) -> JobRecord {
        let mut service = Service::default();
        service.settings.after = after.iter().map(|it| (*it).into()).collect();
        let (name, service) = (Some(name.into()), Some(Box::new(service)));
        JobRecord { name, service, ..record(job, 0) }.in_state(JobState::Fenced)
    }

    fn state_of(records: impl IntoIterator<Item = JobRecord>) -> State {
        let mut state = State::default();
        records.into_iter().for_each(|it| assert!(state.jobs.merge(it)));
        state
    }

    #[test]
    fn cycles_and_unknown_names_are_refused() {
        let state = state_of([service(1, "db", &["gone"]), service(2, "web", &["db"])]);
        let check = |job, name, after| check_order(&state.jobs, &service(job, name, after));
        let refusal = |job, name, after| check(job, name, after).expect_err("refused");
        assert_eq!(check(0, "proxy", &["web", "db"]), Ok(()));
        assert_eq!(check(1, "db", &["gone"]), Ok(()));
        assert!(refusal(1, "db", &["web"]).ends_with("db after web after db"));
        assert!(refusal(0, "gone", &["web"]).ends_with("gone after web after db after gone"));
        assert!(refusal(1, "db", &["db"]).contains("itself"));
        assert!(refusal(2, "web", &["bd"]).contains("no service has that name"));
    }

    #[test]
    fn a_service_waits_until_its_prerequisite_works_or_is_removed() {
        let web = service(2, "web", &["db"]);
        let reason = |change: fn(&mut JobRecord)| {
            let mut db = service(1, "db", &[]).in_state(JobState::Running);
            change(&mut db);
            waits_for(&state_of([db]), &web).map(|it| it.to_string())
        };
        let unhealthy = Some("db, which is not healthy".into());
        assert_eq!(reason(|_| ()), None);
        assert_eq!(reason(|it| it.forge().state = JobState::Ended), None);
        assert_eq!(reason(|it| it.home = 1), unhealthy, "its home is down");
        let check = |it: &mut JobRecord| {
            it.change_service(|it| it.settings.health = Some(Default::default()));
        };
        assert_eq!(reason(check), unhealthy);
        let stop = |it: &mut JobRecord| it.change_service(|it| it.mode = Mode::Stopped);
        assert_eq!(reason(stop), Some("db, which is stopped".into()));
    }

    #[test]
    fn neither_a_cycle_nor_another_user_holds_a_service_up() {
        let (mut db, web) = (service(1, "db", &["web"]), service(2, "web", &["db"]));
        assert!(!is_held(&state_of([db.clone(), web.clone()]), &web));
        db.change_service(|it| it.settings.after.clear());
        assert!(is_held(&state_of([db.clone()]), &web));
        db.change_service(|it| it.settings.started_by = 1000);
        assert!(!is_held(&state_of([db]), &web));
    }
}
