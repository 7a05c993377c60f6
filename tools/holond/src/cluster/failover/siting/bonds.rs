//! Applies `with` and `apart` to the places of services, and finds the bonds that are broken.

use super::relations::{contradiction, with_records, Relations};
use super::{applicants, is_homeless, label, should_run, survey, with_services, Applicant, ROOT};
use crate::cluster::record::JobRecord;
use crate::cluster::service::named;
use crate::cluster::Cluster;
use holon_api::service::Setting;
use holon_api::{ApiError, Code};
use sched_migrate::policy::services::{self as policy, Bond, Choice, Node};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// A takeover that is still due renews its intent well within this time.
const INTENT_TIME: Duration = Duration::from_secs(15);

/// The homes that this node has chosen for runs that have not begun, by job: the run that is being
/// replaced, the slot, and the time of the choice.
#[derive(Default)]
pub(crate) struct Intents(BTreeMap<u32, (u32, u32, Instant)>);

impl Intents {
    /// Lets an applicant see its partners on the homes that they are about to get.
    pub(super) fn apply(&mut self, cluster: &Cluster, applicant: &mut Applicant) {
        let (state, limit) = (cluster.state(), cluster.node.time(INTENT_TIME));
        self.0.retain(|job, (run, _, since)| {
            since.elapsed() < limit && state.jobs.get(*job).is_some_and(|it| it.restarts() == *run)
        });
        drop(state);
        // A partner whose intent has just been dropped may have got its home during the survey.
        bind(cluster, std::slice::from_mut(applicant), None);
        for bond in &mut applicant.service.bonds {
            bond.at = self.0.get(&bond.job).map(|(_, slot, _)| *slot).or(bond.at);
        }
    }

    pub(super) fn note(&mut self, record: &JobRecord, choices: &[Choice]) {
        let intent = |it: &Choice| (record.job, (record.restarts(), it.slot, Instant::now()));
        self.0.extend(choices.first().map(intent));
    }
}

/// Gives the applicants their bonds. `new` has settings that the table does not have yet.
pub(super) fn bind(cluster: &Cluster, applicants: &mut [Applicant], new: Option<&JobRecord>) {
    let up = super::working_nodes(cluster);
    with_records(cluster, new, |records| {
        let placed = records.iter().filter(|it| should_run(it) && !is_homeless(it, &up));
        let places =
            BTreeMap::from_iter(placed.map(|it| (it.job, it.moving_to.unwrap_or(it.home))));
        let mut views = BTreeMap::new();
        for it in applicants {
            let view = views.entry(it.owner).or_insert_with(|| Relations::of(records, it.owner));
            let bond = |(job, is_with)| Bond { job, is_with, at: places.get(&job).copied() };
            it.service.bonds = view.bonds(it.job).into_iter().map(bond).collect();
        }
    });
}

/// Whether a service has asked for a place itself. Only such a service is moved to get it.
fn has_wishes(record: &JobRecord) -> bool {
    let settings = record.service.as_ref().map(|it| &it.settings);
    settings.is_some_and(|it| !it.with.is_empty() || !it.apart.is_empty())
}

/// Describes a bond that a home in `slot` breaks, after "it must be", and returns it.
fn broken(cluster: &Cluster, applicant: &Applicant, slot: u32) -> Option<(String, Bond)> {
    let bond = *applicant.service.bonds.iter().find(|it| it.is_broken_at(slot))?;
    let other = label(bond.job, cluster.job(bond.job)?.name.as_deref());
    let (at, node) = (bond.at?, cluster.node.config.name(bond.at?));
    let text = match (bond.is_with, applicant.problems.get(&at)) {
        (true, Some(it)) => format!("with {other}, but cannot run on {node}: {}", it.why),
        (true, None) => format!("with {other}, which runs on {node}"),
        (false, _) => format!("apart from {other}, which runs on {node}"),
    };
    Some((text, bond))
}

/// The best of these homes for a new service, which must keep all of its bonds.
pub(super) fn first_home(
    cluster: &Cluster,
    new: &Applicant,
    homes: &[u32],
) -> Result<u32, ApiError> {
    let best = homes.iter().min_by_key(|slot| new.service.breaches(**slot));
    let best = best.copied().unwrap_or(new.service.home);
    let Some((text, bond)) = broken(cluster, new, best) else { return Ok(best) };
    let why = format!("no node that it may use will do: it must be {text}");
    Err(ApiError::new(Code::RunFailed, "cannot place the service", why)
        .fix(format!(
            "move that with `clusterctl job move {}`, or change `on`, `with` or `apart`",
            bond.job
        ))
        .about(if bond.is_with { Setting::With } else { Setting::Apart }))
}

/// The job and the target of a move that mends a bond. `jobs` are the services that may move.
pub(crate) fn for_bonds(cluster: &Arc<Cluster>, jobs: &BTreeSet<u32>) -> Option<(u32, u32)> {
    let mut ours = applicants(cluster, |it| jobs.contains(&it.job) && has_wishes(it));
    bind(cluster, &mut ours, None);
    ours.retain(|it| it.service.breaches(it.service.home) > 0);
    let nodes = with_services(cluster, &survey(cluster, &mut ours), &[], ROOT);
    ours.iter_mut().for_each(|it| it.keep_features(cluster));
    ours.iter().find_map(|it| {
        let choice = policy::remedy(&nodes, &it.service).filter(|it| it.has_room)?;
        Some((it.job, choice.slot))
    })
}

/// The lines of `clusterctl status` about bonds. `running` has all services that have a home.
pub(super) fn warnings(cluster: &Cluster, nodes: &[Node], running: &[Applicant]) -> Vec<String> {
    let nodes = with_services(cluster, nodes, &[], ROOT);
    let command = |job: u32| {
        let service = &running.iter().find(|it| it.job == job)?.service;
        let to = cluster.node.config.name(policy::remedy(&nodes, service)?.slot);
        Some(format!("run `clusterctl job move {job} --to {to}`, or restart that service"))
    };
    let describe = |it: &Applicant| {
        let record = cluster.job(it.job).filter(|it| has_wishes(it) && it.moving_to.is_none())?;
        let (text, bond) = broken(cluster, it, it.service.home)?;
        let fix = command(it.job).or_else(|| command(bond.job)).unwrap_or_else(|| {
            "no single move helps; provide a suitable node, or change `with` or `apart`".into()
        });
        let (label, home) = (label(it.job, record.name.as_deref()), it.service.home);
        Some(format!("{label} on {} must be {text}; {fix}", cluster.node.config.name(home)))
    };
    running.iter().filter_map(describe).chain(with_records(cluster, None, mistakes)).collect()
}

/// The settings that cannot take effect. A removal, concurrent updates or root can cause that.
fn mistakes(records: &[&JobRecord]) -> Vec<String> {
    let mut views = BTreeMap::new();
    let describe = |record: &&JobRecord| {
        let settings = &record.service.as_ref()?.settings;
        let label = label(record.job, record.name.as_deref());
        let mut names = settings.with.iter().chain(&settings.apart);
        if let Some(name) = names.find(|it| named(records.iter().copied(), record, it).is_none()) {
            return Some(format!(
                "{label} has {name} in `with` or `apart`, but no other service has that name; \
                 create it, or correct the setting with `clusterctl service apply`"
            ));
        }
        let user = settings.started_by;
        let view = views.entry(user).or_insert_with(|| Relations::of(records, user));
        let why = contradiction(records, view, record.job)?;
        Some(format!("{label} cannot be placed as asked: {why}; see `clusterctl service show`"))
    };
    records.iter().filter(|it| should_run(it) && has_wishes(it)).filter_map(describe).collect()
}

#[cfg(test)]
mod tests {
    use super::super::tests::{cluster, cluster_with};
    use super::super::{check_relations, for_drain, for_settings, for_takeover, warnings};
    use super::*;
    use crate::cluster::record::tests::record;
    use crate::cluster::record::JobState;
    use crate::cluster::service::{Problem, Service};

    /// `words` are its name, and the names that it is `+` with or `-` apart from.
    fn service(job: u32, home: u32, user: u32, words: &str) -> JobRecord {
        let names = |sign| words.split(' ').filter_map(move |it| it.strip_prefix(sign));
        let mut service = Service::default();
        service.settings.started_by = user;
        service.settings.with = names('+').map(String::from).collect();
        service.settings.apart = names('-').map(String::from).collect();
        let (name, service) = (words.split(' ').next().map(String::from), Some(Box::new(service)));
        JobRecord { name, service, spec: Some(Box::default()), ..record(job, home) }
    }

    /// Adds a service, which is fenced if its home is node1.
    fn add(cluster: &Cluster, job: u32, home: u32, user: u32, words: &str) -> JobRecord {
        let state = if home == 0 { JobState::Fenced } else { JobState::Running };
        let record = service(job, home, user, words).in_state(state);
        assert!(cluster.state().jobs.merge(record.clone()));
        record
    }

    #[test]
    fn a_contradiction_is_refused_through_any_chain_but_never_for_another_user() {
        let cluster = cluster();
        add(&cluster, 1, 1, 0, "db");
        add(&cluster, 2, 1, 0, "web +db +new");
        add(&cluster, 3, 2, 1000, "mine +db -log");
        let check = |job, user, words| check_relations(&cluster, &service(job, 0, user, words));
        let error = check(0, 0, "x +web -db").expect_err("refused");
        assert!(error.why.contains("x and service db (job 1) on one node"), "{}", error.why);
        assert!(check(0, 0, "new -db").is_err() && check(1, 0, "db -web").is_err());
        assert!(check(2, 0, "web -db").is_ok(), "the update replaces its old settings");
        assert!(check(0, 1000, "log +web").is_err());
        assert!(check(0, 0, "log +web").is_ok());
        add(&cluster, 4, 1, 0, "log +web");
        let lines = with_records(&cluster, None, mistakes);
        assert!(lines[0].contains("has new in") && lines[1].starts_with("service mine (job 3)"));
    }

    #[test]
    fn a_first_start_keeps_its_bonds_or_is_refused() {
        let cluster = cluster();
        add(&cluster, 1, 2, 0, "db");
        let home = |words, on| for_settings(&cluster, &service(0, 0, 0, words), on);
        assert_eq!([home("x +db", None).ok(), home("x -db", None).ok()], [Some(2), Some(1)]);
        assert_eq!(home("x +db", Some(1)).expect_err("refused").setting, Some(Setting::With));
        add(&cluster, 2, 1, 0, "web");
        assert_eq!(home("x -db -web", None).expect_err("refused").setting, Some(Setting::Apart));
        let cluster = cluster_with(|slot| (slot == 2).then(|| Problem::new(None, "no disk")), None);
        add(&cluster, 1, 2, 0, "db");
        let error = for_settings(&cluster, &service(0, 0, 0, "x +db"), None).expect_err("refused");
        assert!(error.why.ends_with("cannot run on node3: no disk"), "{}", error.why);
    }

    #[test]
    fn concurrent_takeovers_agree_although_the_figures_change() {
        for (words, is_with) in [("web +db", true), ("web -db", false)] {
            let cluster = cluster();
            let (db, web) = (add(&cluster, 1, 0, 0, "db"), add(&cluster, 2, 0, 0, words));
            let first = for_takeover(&cluster, &db).expect("placed")[0];
            add(&cluster, 3, first, 0, "other");
            assert_eq!(for_takeover(&cluster, &web).expect("placed")[0] == first, is_with);
        }
    }

    #[test]
    fn a_user_follows_root_but_cannot_steer_it() {
        let cluster = cluster();
        let db = add(&cluster, 1, 0, 0, "db");
        let mine = add(&cluster, 2, 0, 1000, "mine +db");
        assert_eq!(for_takeover(&cluster, &mine), Ok(vec![1, 2]));
        add(&cluster, 3, 1, 1000, "rival -db");
        assert_eq!(for_takeover(&cluster, &db), Ok(vec![1, 2]));
    }

    #[test]
    fn a_drain_keeps_a_group_together() {
        let cluster = cluster();
        for (job, words) in [(1, "db"), (2, "web +db"), (3, "spare -web")] {
            assert!(cluster.state().jobs.merge(service(job, 0, 0, words)));
        }
        let homes = for_drain(&cluster).into_values().map(|it| it.expect("placed")[0]);
        assert_eq!(Vec::from_iter(homes), [1, 1, 2]);
    }

    #[test]
    fn a_broken_bond_is_reported_and_mended_by_the_service_that_has_asked_for_it() {
        let cluster = cluster();
        add(&cluster, 1, 1, 0, "db");
        add(&cluster, 2, 2, 0, "web +db");
        let line = "service web (job 2) on node3 must be with service db (job 1), which runs on \
                    node2; run `clusterctl job move 2 --to node2`, or restart that service";
        assert_eq!(warnings(&cluster, &[]), [line]);
        assert_eq!(for_bonds(&cluster, &[1].into()), None);
        assert_eq!(for_bonds(&cluster, &[2].into()), Some((2, 1)));
        cluster.state().jobs.change(2, |it| it.home = 1);
        assert_eq!((warnings(&cluster, &[]), for_bonds(&cluster, &[2].into())), (vec![], None));
    }
}
