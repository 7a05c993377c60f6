//! Chooses homes for services, by applying `sched_migrate::policy::services` to the job records and
//! to what the nodes report. Every function here may call other nodes.

mod bonds;
mod relations;

use crate::cluster::nodes::machines;
use crate::cluster::record::{JobRecord, JobState};
use crate::cluster::service::{Problem, Service};
use crate::cluster::Cluster;
use crate::host::users::Account;
use crate::rpc::{request, QUERY_TIME};
pub(crate) use bonds::{for_bonds, Intents};
use holon_api::request::RunSpec;
use holon_api::service::Weight;
use holon_api::{ApiError, Code};
pub(crate) use relations::check_relations;
use sched_migrate::policy::services::{self as policy, Amount, Choice, Node};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The most services in one request, so that no number of them makes it too long or too slow.
const OFFERS_MAX: usize = 64;
const ROOT: u32 = 0;

/// Asks whether the receiver could run these services, and how busy it is.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct OfferServices(pub(crate) Vec<Offer>);
request!(OfferServices => Site);

/// A service that needs a home.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Offer {
    pub(crate) spec: RunSpec,
    pub(crate) account: Account,
    pub(crate) volumes: Vec<String>,
    /// The slot of its last home; `None` for a new service.
    pub(crate) home: Option<u32>,
}

/// A node's reply to [`OfferServices`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Site {
    pub(crate) size: Weight,
    pub(crate) load: Weight,
    /// For each offer, why the node cannot take it.
    pub(crate) problems: Vec<Option<Problem>>,
    /// Such a node is the last resort.
    #[serde(default)]
    pub(crate) has_full_disk: bool,
}

/// Nodes for a service, best first, or why there is none.
pub(crate) type Homes = Result<Vec<u32>, String>;

pub(crate) fn amount(weight: Weight) -> Amount {
    Amount { cpu: weight.cpu_percent.into(), memory: weight.memory_bytes }
}

/// What a job needs, if it is a service.
fn need(record: &JobRecord) -> Option<Amount> {
    record.service.as_ref().map(|it| amount(it.measured.unwrap_or(it.settings.weight)))
}

/// Whether a service's need counts when one of the user `viewer` is placed. A weight costs nothing
/// to declare, so only that of root may affect other users.
fn counts_for(service: &Service, viewer: u32) -> bool {
    service.measured.is_some() || [ROOT, viewer].contains(&service.settings.started_by)
}

/// A service, and what the nodes have said about it.
struct Applicant {
    job: u32,
    /// The user who has started it.
    owner: u32,
    offer: Offer,
    service: policy::Service,
    problems: BTreeMap<u32, Problem>,
}

impl Applicant {
    fn of(record: &JobRecord) -> Option<Self> {
        let (state, home) = (record.service.as_ref()?, record.home);
        let (spec, account) = (record.spec.as_deref()?.clone(), record.account.clone());
        let offer = Offer { spec, account, volumes: record.volumes().to_vec(), home: Some(home) };
        let service = policy::Service {
            job: record.job,
            bonds: Vec::new(),
            need: need(record)?,
            suitable: Vec::new(),
            failed_on: state.failed_on.clone(),
            home,
            stays: state.stays && record.state() == JobState::Fenced,
            is_claim: !counts_for(state, ROOT),
        };
        let owner = state.settings.started_by;
        Some(Self { job: record.job, owner, offer, service, problems: BTreeMap::new() })
    }

    fn leave_home(&mut self) {
        let home = self.service.home;
        self.service.suitable.retain(|slot| *slot != home);
        self.problems.remove(&home);
        // The other services leave too.
        self.service.bonds.iter_mut().for_each(|it| it.at = it.at.filter(|at| *at != home));
    }

    /// For a move of this node's running service that is not urgent, and so must not cost it a CPU
    /// feature. A restart may go to any CPU.
    fn keep_features(&mut self, cluster: &Cluster) {
        let (needs, state) = (machines::needs(cluster, self.job), cluster.state());
        self.service.suitable.retain(|slot| needs.fit(state.machines.features(*slot)).covers());
    }

    fn homes(&self, cluster: &Cluster, choices: &[Choice]) -> Homes {
        if !choices.is_empty() {
            return Ok(choices.iter().map(|it| it.slot).collect());
        }
        let mut nodes: BTreeMap<&str, Vec<String>> = BTreeMap::new();
        for (slot, Problem { why, .. }) in &self.problems {
            nodes.entry(why).or_default().push(cluster.node.config.name(*slot));
        }
        let all: Vec<_> =
            nodes.iter().map(|(why, at)| format!("{}: {why}", at.join(", "))).collect();
        Err(if all.is_empty() { "there is no other node".into() } else { all.join("; ") })
    }
}

fn applicants(cluster: &Cluster, is_wanted: impl Fn(&JobRecord) -> bool) -> Vec<Applicant> {
    let state = cluster.state();
    state.jobs.all().filter(|it| is_wanted(it)).filter_map(Applicant::of).collect()
}

/// Why a node is not even asked.
fn why_closed(cluster: &Cluster, slot: u32) -> Option<&'static str> {
    let (state, is_peer) = (cluster.state(), slot != cluster.node.own());
    if is_peer && !state.up.contains(&slot) {
        Some("down")
    } else if state.cordons.has(slot) {
        Some("cordoned")
    } else {
        (is_peer && !state.loads.contains_key(&slot)).then_some("holond does not respond")
    }
}

/// Finds the bonds and suitable nodes of each applicant, and returns the nodes that have replied.
fn survey(cluster: &Arc<Cluster>, applicants: &mut [Applicant]) -> Vec<Node> {
    if applicants.is_empty() {
        return Vec::new();
    }
    bonds::bind(cluster, applicants, None);
    let (mut open, mut closed, mut nodes) = (Vec::new(), BTreeMap::new(), Vec::new());
    for slot in cluster.node.config.nodes.iter().map(|it| it.slot) {
        match why_closed(cluster, slot) {
            Some(why) => drop(closed.insert(slot, Problem::new(None, why))),
            None => open.push(slot),
        }
    }
    for applicants in applicants.chunks_mut(OFFERS_MAX) {
        open.retain(|slot| !closed.contains_key(slot));
        nodes.clear();
        let request = OfferServices(applicants.iter().map(|it| it.offer.clone()).collect());
        for (slot, reply) in cluster.call_each(&open, &request, QUERY_TIME) {
            let Ok(site) = reply.map_err(|error| closed.insert(slot, Problem::new(None, error)))
            else {
                continue;
            };
            let (size, load) = (amount(site.size), amount(site.load));
            nodes.push(Node { slot, size, load, ..Node::default() });
            for (applicant, problem) in applicants.iter_mut().zip(site.problems) {
                if site.has_full_disk && !applicant.service.failed_on.contains(&slot) {
                    applicant.service.failed_on.push(slot);
                }
                match problem {
                    Some(why) => drop(applicant.problems.insert(slot, why)),
                    None => applicant.service.suitable.push(slot),
                }
            }
        }
    }
    applicants.iter_mut().for_each(|it| it.problems.extend(closed.clone()));
    nodes
}

/// Adds the running services that count for `viewer`, except the applicants, to their nodes.
fn with_services(
    cluster: &Cluster,
    nodes: &[Node],
    applicants: &[Applicant],
    viewer: u32,
) -> Vec<Node> {
    let (mut nodes, state) = (nodes.to_vec(), cluster.state());
    let jobs: BTreeSet<u32> = applicants.iter().map(|it| it.job).collect();
    for record in state.jobs.all().filter(|it| !it.state().is_over() && !jobs.contains(&it.job)) {
        let node = nodes.iter_mut().find(|it| it.slot == record.moving_to.unwrap_or(record.home));
        let counts = record.service.as_ref().is_some_and(|it| counts_for(it, viewer));
        if let Some((node, need)) = node.zip(need(record)).filter(|_| counts) {
            node.reserve(need);
        }
    }
    nodes
}

fn plan(cluster: &Cluster, nodes: &[Node], applicants: &[Applicant]) -> Vec<Vec<Choice>> {
    let mut plans = vec![Vec::<Choice>::new(); applicants.len()];
    for viewer in applicants.iter().map(|it| it.owner).collect::<BTreeSet<_>>() {
        // Root comes first, and the services of others follow its choices.
        let chosen = applicants
            .iter()
            .zip(&plans)
            .filter_map(|(it, plan)| Some((it.job, plan.first()?.slot)));
        let chosen = BTreeMap::from_iter(chosen);
        let all = applicants.iter().zip(&mut plans);
        let seen: Vec<_> =
            all.filter(|(it, _)| it.owner == viewer || !it.service.is_claim).collect();
        let mut services: Vec<_> = seen.iter().map(|(it, _)| it.service.clone()).collect();
        for bond in services.iter_mut().flat_map(|it| &mut it.bonds) {
            bond.at = bond.at.or(chosen.get(&bond.job).copied());
        }
        let ranked = policy::plan(with_services(cluster, nodes, applicants, viewer), &services);
        for ((applicant, plan), choices) in seen.into_iter().zip(ranked) {
            if applicant.owner == viewer {
                *plan = choices;
            }
        }
    }
    plans
}

/// The nodes that are up, and are not about to lose their services for a fault.
fn working_nodes(cluster: &Cluster) -> Vec<u32> {
    let mut up = cluster.all_up();
    up.retain(|slot| !crate::cluster::nodes::vitals::has_failed(cluster, *slot));
    up
}

fn is_homeless(record: &JobRecord, up: &[u32]) -> bool {
    let is_stranded = !record.state().is_over() && !up.contains(&record.home);
    (record.state() == JobState::Fenced || is_stranded) && !record.is_stopped()
}

/// The best home for a service with new settings. `record` has them, and the job number 0 if the
/// service is new too. If `only` is given, no other node is considered.
pub(crate) fn for_settings(
    cluster: &Arc<Cluster>,
    record: &JobRecord,
    only: Option<u32>,
) -> Result<u32, ApiError> {
    let Some(mut applicant) = Applicant::of(record) else { return Ok(record.home) };
    // A service is no guest on a node that its user has chosen.
    applicant.offer.home = only.or((record.job != 0).then_some(record.home));
    let nodes = survey(cluster, std::slice::from_mut(&mut applicant));
    bonds::bind(cluster, std::slice::from_mut(&mut applicant), Some(record));
    let is_wanted = |slot: &u32| only.is_none_or(|it| it == *slot);
    applicant.service.suitable.retain(is_wanted);
    applicant.problems.retain(|slot, _| is_wanted(slot));
    let choices = &plan(cluster, &nodes, std::slice::from_ref(&applicant))[0];
    // The node that has passed the most checks is the one that was meant to run it.
    let setting = applicant.problems.values().filter_map(|it| it.setting).max();
    let refusal = |why| ApiError::new(Code::RunFailed, "cannot place the service", why);
    let homes = applicant.homes(cluster, choices).map_err(|why| refusal(why).about(setting))?;
    match record.job {
        0 => bonds::first_home(cluster, &applicant, &homes),
        _ => Ok(homes[0]),
    }
}

/// The homes for the next run of a service. It is planned with all others that need one, so that
/// concurrent takeovers do not choose the same room.
pub(crate) fn for_takeover(cluster: &Arc<Cluster>, record: &JobRecord) -> Homes {
    let Some(applicant) = Applicant::of(record).filter(|_| should_run(record)) else {
        // The takeover only ends the job or its run, which any node can do.
        return Ok(vec![cluster.node.own()]);
    };
    let up = working_nodes(cluster);
    let mut all = applicants(cluster, |it| it.job != record.job && is_homeless(it, &up));
    all.retain(|it| it.owner == applicant.owner || !it.service.is_claim);
    all.truncate(OFFERS_MAX - 1);
    let index = all.partition_point(|it| it.job < record.job);
    all.insert(index, applicant);
    let nodes = survey(cluster, &mut all);
    // Each takeover has its own figures, so only its partners' actual choices keep a bond.
    let mut intents = cluster.intents.lock();
    intents.apply(cluster, &mut all[index]);
    let choices = &plan(cluster, &nodes, &all)[index];
    intents.note(record, choices);
    all[index].homes(cluster, choices)
}

/// Other homes for each service of this node, by job.
pub(crate) fn for_drain(cluster: &Arc<Cluster>) -> BTreeMap<u32, Homes> {
    let mut ours = applicants(cluster, |it| it.home == cluster.node.own() && !it.state().is_over());
    let nodes = survey(cluster, &mut ours);
    ours.iter_mut().for_each(Applicant::leave_home);
    let plans = ours.iter().zip(plan(cluster, &nodes, &ours));
    plans.map(|(it, choices)| (it.job, it.homes(cluster, &choices))).collect()
}

/// The job and the target that best relieve this node. `uses` has the present use of each service
/// that may move.
pub(crate) fn for_handover(
    cluster: &Arc<Cluster>,
    uses: &BTreeMap<u32, Amount>,
) -> Option<(u32, u32)> {
    let mut ours = applicants(cluster, |it| uses.contains_key(&it.job));
    let nodes = with_services(cluster, &survey(cluster, &mut ours), &[], ROOT);
    ours.iter_mut().for_each(|it| it.keep_features(cluster));
    // A cordoned node is not among them, and leaves its services to the administrator.
    let own = nodes.iter().find(|it| it.slot == cluster.node.own())?;
    let services: Vec<_> = ours.iter().map(|it| (it.service.clone(), uses[&it.job])).collect();
    policy::handover(own, &nodes, &services).map(|(index, to)| (ours[index].job, to))
}

/// Whether a record is of a service that the cluster has to keep running.
pub(crate) fn should_run(record: &JobRecord) -> bool {
    record.live_service().is_some_and(|it| !it.is_stopping) && !record.is_stopped()
}

/// Why no node can take each service that needs a home, by job.
pub(crate) fn unplaced(cluster: &Arc<Cluster>) -> BTreeMap<u32, Problem> {
    let up = cluster.all_up();
    let mut all = applicants(cluster, |it| should_run(it) && is_homeless(it, &up));
    survey(cluster, &mut all);
    all.retain(|it| it.service.suitable.is_empty());
    let problem = |it: &Applicant| {
        let setting = it.problems.values().filter_map(|it| it.setting).max();
        Some((it.job, Problem::new(setting, it.homes(cluster, &[]).err()?)))
    };
    all.iter().filter_map(problem).collect()
}

/// A line for each service that is in the wrong place, or would have none after its home's loss.
/// That is expected while one of its volumes is among the `backups`.
pub(crate) fn warnings(cluster: &Arc<Cluster>, backups: &[String]) -> Vec<String> {
    let up = cluster.all_up();
    let mut all = applicants(cluster, |it| should_run(it) && !is_homeless(it, &up));
    let nodes = survey(cluster, &mut all);
    let mut lines = bonds::warnings(cluster, &nodes, &all);
    let mut by_home = BTreeMap::<u32, Vec<Applicant>>::new();
    for mut it in all {
        it.leave_home();
        by_home.entry(it.service.home).or_default().push(it);
    }
    for (home, services) in by_home {
        let others: Vec<u32> = up.iter().copied().filter(|slot| *slot != home).collect();
        let name = cluster.node.config.name(home);
        for (it, choices) in services.iter().zip(plan(cluster, &nodes, &services)) {
            let Amount { cpu, memory } = it.service.need;
            let why = match it.homes(cluster, &choices) {
                Err(_) if it.offer.volumes.iter().any(|it| backups.contains(it)) => continue,
                Err(why) => why,
                Ok(_) if !cluster.is_majority(&others) => {
                    "the other nodes would have no quorum; start or add a node or a witness".into()
                }
                Ok(_) if choices.iter().any(|it| it.has_room) => continue,
                Ok(_) => format!(
                    "it needs {}.{:02} CPUs and {} MiB, and would overload any other node",
                    cpu / 100,
                    cpu % 100,
                    memory >> 20
                ),
            };
            let label = label(it.job, it.offer.spec.name.as_deref());
            lines.push(format!("{label} has no place if {name} fails: {why}"));
        }
    }
    lines
}

/// How `clusterctl status` refers to a service.
pub(crate) fn label(job: u32, name: Option<&str>) -> String {
    match name {
        Some(name) => format!("service {name} (job {job})"),
        None => format!("job {job}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::record::tests::record;

    fn cpu(cpu_percent: u32) -> Weight {
        Weight { cpu_percent, memory_bytes: 0 }
    }

    /// node1 has no module. Its two peers have one CPU each, and take any service.
    pub(crate) fn cluster() -> Arc<Cluster> {
        cluster_with(|_| None, None)
    }

    pub(super) fn cluster_with(
        problem: fn(u32) -> Option<Problem>,
        full: Option<u32>,
    ) -> Arc<Cluster> {
        let cluster = crate::daemon::tests::daemon().cluster.clone();
        let peers = move |slot: u32, _: &[u8], _: &[u8]| {
            let (problems, has_full_disk) = (vec![problem(slot); 3], full == Some(slot));
            let site = Site { size: cpu(100), load: cpu(0), problems, has_full_disk };
            Ok(serde_json::to_vec(&Ok::<_, ()>(site)).expect("JSON"))
        };
        assert!(cluster.fake_peers.set(Box::new(peers)).is_ok());
        for slot in [1, 2] {
            cluster.state().peer_up(slot);
            cluster.state().note_load(slot, Default::default());
        }
        cluster
    }

    fn add(cluster: &Cluster, mut record: JobRecord, measured: Option<u32>) -> JobRecord {
        let mut service = Service { measured: measured.map(cpu), ..Service::default() };
        service.settings.weight = cpu(60);
        (record.service, record.spec) = (Some(Box::new(service)), Some(Box::default()));
        assert!(cluster.state().jobs.merge(record.clone()));
        record
    }

    #[test]
    fn concurrent_takeovers_choose_different_nodes() {
        let cluster = cluster();
        let fenced = |job| record(job, 0).in_state(JobState::Fenced);
        let lost = [4, 5].map(|job| add(&cluster, fenced(job), None));
        assert_eq!(lost.map(|it| for_takeover(&cluster, &it)), [Ok(vec![1, 2]), Ok(vec![2, 1])]);
        assert!(warnings(&cluster, &[]).is_empty() && unplaced(&cluster).is_empty());
        cluster.state().up.clear();
        assert_eq!(unplaced(&cluster)[&4].why, "node2, node3: down; node1: no module");
    }

    #[test]
    fn a_running_service_keeps_its_cpu_features_and_a_new_run_needs_none() {
        let cluster = cluster();
        machines::tests::describe(&cluster, &["abm aes", "", "abm aes"]);
        let mut ours = Vec::from_iter(Applicant::of(&add(&cluster, record(4, 0), None)));
        survey(&cluster, &mut ours);
        ours[0].keep_features(&cluster);
        assert_eq!(ours[0].service.suitable, [2]);
        let lost = add(&cluster, record(5, 0).in_state(JobState::Fenced), None);
        assert_eq!(for_takeover(&cluster, &lost), Ok(vec![1, 2]));
    }

    #[test]
    fn a_home_with_a_full_disk_is_the_last_resort() {
        let cluster = cluster_with(|_| None, Some(1));
        let mut lost = add(&cluster, record(4, 1).in_state(JobState::Fenced), None);
        lost.change_service(|it| it.stays = true);
        assert_eq!(for_takeover(&cluster, &lost), Ok(vec![2, 1]));
    }

    #[test]
    fn the_warning_follows_the_measured_use() {
        let cluster = cluster();
        add(&cluster, record(4, 1), None);
        assert!(warnings(&cluster, &[]).is_empty());
        add(&cluster, record(5, 2), None);
        let lines = warnings(&cluster, &[]);
        assert!(lines[1].starts_with("job 5 has no place if node3 fails: it needs 0.60 CPUs"));
        add(&cluster, record(5, 2).forged(|life| life.revision = 1), Some(10));
        assert!(warnings(&cluster, &[]).is_empty());
    }

    #[test]
    fn a_refusal_names_the_setting_that_the_best_node_objects_to() {
        use holon_api::service::Setting;
        let problem = |slot| {
            let setting = if slot == 1 { Setting::Command } else { Setting::Volume };
            Some(Problem::new(setting, "missing"))
        };
        let cluster = cluster_with(problem, None);
        let service = add(&cluster, record(4, 1), None);
        let blamed = |only| for_settings(&cluster, &service, only).expect_err("refused").setting;
        assert_eq!([None, Some(2)].map(blamed), [Setting::Command, Setting::Volume].map(Some));
    }

    #[test]
    fn a_weight_affects_other_users_only_once_it_is_measured() {
        let cluster = cluster();
        let change = |job, how: fn(&mut Service)| {
            cluster.state().jobs.change(job, |it| it.change_service(how)).expect("known")
        };
        add(&cluster, record(4, 1), None);
        change(4, |it| it.settings.started_by = 1000);
        let lost = add(&cluster, record(5, 0).in_state(JobState::Fenced), None);
        assert_eq!(for_takeover(&cluster, &lost), Ok(vec![1, 2]));
        let own = change(5, |it| it.settings.started_by = 1000);
        assert_eq!(for_takeover(&cluster, &own), Ok(vec![2, 1]));
        change(4, |it| it.measured = Some(cpu(60)));
        assert_eq!(for_takeover(&cluster, &lost), Ok(vec![2, 1]));
    }

    #[test]
    fn a_place_is_of_no_use_without_a_quorum() {
        let cluster = cluster();
        add(&cluster, record(4, 0), None);
        cluster.state().peer_down(2, false);
        assert_eq!(for_drain(&cluster)[&4], Ok(vec![1]));
        assert!(warnings(&cluster, &[])[0].contains("would have no quorum"));
    }
}
