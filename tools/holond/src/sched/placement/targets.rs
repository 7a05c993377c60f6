//! Finds free CPUs on other nodes for the learned programs of a job, while the job asks for them.
//!
//! Only the nodes that the job uses are probed, and a few more if it is short of room. The traffic
//! therefore depends on the job's size, and not on the cluster's.

use super::Placement;
use crate::host::tasks;
use crate::job::requests::Prepare;
use crate::rpc::{ACTION_TIME, QUERY_TIME};
use crate::sched::balance::requests::AskBalancer;
use holon_uapi::load::RoomEntry;
use sched_migrate::policy::balancer::{Capacity, Request, ONE};
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How long nodes are probed after a job's last request, at timescale 1. Tasks that start together
/// also end together, so the requests of a batch can be several seconds apart.
const SEARCH_TIME: Duration = Duration::from_secs(10);
/// How long the module may use a report, at timescale 1.
const REPORT_TIME: Duration = Duration::from_secs(3);
/// How long a node that has failed gets no programs. The balancer avoids it for as long.
const QUARANTINE: Duration = Duration::from_secs(600);
/// The fewest further nodes that are probed for a job which is short of room.
const CANDIDATES_MIN: usize = 2;
const PAGE_LEN: u64 = 4096;

/// The searches of all jobs of this home.
#[derive(Default)]
pub(super) struct Searches {
    jobs: BTreeMap<u32, Search>,
    /// When each node last failed.
    lost: BTreeMap<u32, Instant>,
}

#[derive(Clone)]
struct Search {
    asked: Instant,
    is_short: bool,
    is_probing: bool,
    /// The nodes that have the job's namespaces and had room at their last report.
    nodes: BTreeSet<u32>,
}

impl Search {
    /// The nodes to probe, out of those that are open. A job can double its nodes in each round.
    fn candidates(&self, open: Vec<u32>) -> Vec<u32> {
        let (mut used, mut others): (Vec<u32>, Vec<u32>) =
            open.into_iter().partition(|slot| self.nodes.contains(slot));
        if self.is_short {
            let random = RandomState::new();
            others.sort_by_key(|slot| random.hash_one(slot));
            others.truncate(used.len().max(CANDIDATES_MIN));
            used.extend(others);
        }
        used
    }
}

/// Handles the module's request for room. `is_short` says that a program has found none.
pub(crate) fn room_wanted(placement: &Arc<Placement>, job: u32, is_short: bool) {
    let (asked, mut searches) = (Instant::now(), placement.searches());
    let new = Search { asked, is_short, is_probing: false, nodes: BTreeSet::new() };
    let search = searches.jobs.entry(job).or_insert(new);
    (search.asked, search.is_short) = (asked, is_short);
    let is_urgent = search.nodes.is_empty();
    drop(searches);
    if is_urgent {
        start_round(placement, job);
    }
}

/// Records that a node has failed.
pub(crate) fn node_lost(placement: &Placement, slot: u32) {
    placement.searches().lost.insert(slot, Instant::now());
}

/// Renews the reports of all jobs that have recently asked for room.
pub(super) fn tick(placement: &Arc<Placement>) {
    let (patience, mut searches) = (placement.node.time(SEARCH_TIME), placement.searches());
    searches.jobs.retain(|_, search| search.is_probing || search.asked.elapsed() < patience);
    let jobs: Vec<u32> = searches.jobs.keys().copied().collect();
    drop(searches);
    jobs.into_iter().for_each(|job| start_round(placement, job));
}

fn start_round(placement: &Arc<Placement>, job: u32) {
    let search = match placement.searches().jobs.get_mut(&job) {
        Some(search) if !search.is_probing => {
            search.is_probing = true;
            search.clone()
        }
        _ => return,
    };
    let shared = placement.clone();
    if !tasks::spawn(move || end_round(&shared, job, Some(&round(&shared, job, &search)))) {
        end_round(placement, job, None);
    }
}

fn end_round(placement: &Placement, job: u32, result: Option<&nix::Result<BTreeSet<u32>>>) {
    let mut searches = placement.searches();
    let Some(search) = searches.jobs.get_mut(&job) else { return };
    search.is_probing = false;
    match result {
        Some(Ok(nodes)) => search.nodes.clone_from(nodes),
        Some(Err(errno)) => {
            if *errno != nix::errno::Errno::ENOENT {
                log::warn!("the module refused the list of nodes for job {job}: {errno}");
            }
            searches.jobs.remove(&job);
        }
        None => {}
    }
}

/// Probes nodes, prepares the new ones that could help, and gives the module their reports.
/// Returns the nodes that are worth keeping. Fails with `ENOENT` if the job has ended.
fn round(placement: &Placement, job: u32, search: &Search) -> nix::Result<BTreeSet<u32>> {
    let device = placement.node.device.as_ref().ok_or(nix::errno::Errno::ENOENT)?;
    let (mut entries, less_loaded) = probe(placement, search);
    let new: Vec<u32> =
        entries.iter().map(|it| it.slot).filter(|slot| !search.nodes.contains(slot)).collect();
    for (slot, reply) in placement.cluster.call_each(&new, &Prepare { job }, ACTION_TIME) {
        entries.retain(|it| it.slot != slot || reply.is_ok());
    }
    device.room_set(job, &mut entries, placement.node.time(REPORT_TIME))?;
    let helps = |it: &&RoomEntry| it.limit > 0 || less_loaded.contains(&it.slot);
    Ok(entries.iter().filter(helps).map(|it| it.slot).collect())
}

/// Asks the balancers, whose replies account for reservations, pauses, cordons and desktop owners.
/// Returns the reports, and the nodes that are less loaded than this one.
fn probe(placement: &Placement, search: &Search) -> (Vec<RoomEntry>, BTreeSet<u32>) {
    let (own, mut open) = (placement.node.own(), placement.open_peers());
    let lost = placement.searches().lost.clone();
    open.retain(|slot| lost.get(slot).is_none_or(|at| at.elapsed() > QUARANTINE));
    let mut slots = search.candidates(open);
    slots.push(own);
    let replies = placement.cluster.call_each(&slots, &AskBalancer(Request::Probe), QUERY_TIME);
    let answered = replies.into_iter().filter_map(|(slot, it)| Some((slot, it.ok()?.0.capacity)));
    let mut capacities: BTreeMap<u32, Capacity> = answered.collect();
    let Some(home) = capacities.remove(&own) else { return Default::default() };
    let less_loaded = capacities.iter().filter(|(_, node)| is_less_loaded(node, &home));
    let less_loaded: BTreeSet<u32> = less_loaded.map(|(slot, _)| *slot).collect();
    capacities.retain(|slot, _| search.nodes.contains(slot) || less_loaded.contains(slot));
    let entries = capacities.iter().filter_map(|(slot, capacity)| entry(*slot, capacity, &home));
    (entries.collect(), less_loaded)
}

/// Whether a node has a free CPU, or less demand per CPU than the home.
fn is_less_loaded(node: &Capacity, home: &Capacity) -> bool {
    busy(node) < node.cpus
        || u128::from(node.demand) * u128::from(home.cpus)
            < u128::from(home.demand) * u128::from(node.cpus)
}

/// A node's runnable threads. The daemons of an idle node can keep more than half a CPU busy for a
/// moment, so only three quarters are rounded up.
fn busy(node: &Capacity) -> u32 {
    u32::try_from(node.demand.saturating_add(ONE / 4) / ONE).unwrap_or(u32::MAX)
}

/// The report of a node, unless it or the home rules out placement.
fn entry(slot: u32, node: &Capacity, home: &Capacity) -> Option<RoomEntry> {
    let is_paused = node.cpus == 0 || home.cpus == 0;
    (!is_paused && node.takes_guests && node.compatibility == home.compatibility).then(|| {
        RoomEntry {
            slot,
            cpus: node.cpus,
            busy: busy(node),
            limit: 0,
            free_pages: node.available / PAGE_LEN,
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn further_nodes_are_probed_only_for_a_job_that_is_short_of_room() {
        let probed = |nodes: &[u32], is_short| {
            let nodes = nodes.iter().copied().collect();
            let search = Search { asked: Instant::now(), is_short, is_probing: false, nodes };
            search.candidates((1..60).collect())
        };
        assert_eq!(probed(&[3, 7, 61], false), [3, 7], "node 61 is no longer open");
        assert_eq!(probed(&[], true).len(), 2);
        assert_eq!(BTreeSet::from_iter(probed(&[1, 2, 3, 4], true)).len(), 8);
    }

    #[test]
    fn a_busy_node_is_prepared_only_if_the_home_is_busier() {
        let node = |cpus, demand| Capacity { cpus, demand: demand * ONE, ..Capacity::default() };
        assert!(is_less_loaded(&node(2, 1), &node(1, 0)));
        assert!(is_less_loaded(&node(2, 4), &node(1, 3)));
        assert!(!is_less_loaded(&node(2, 4), &node(1, 2)));
    }

    #[test]
    fn a_pause_an_owner_or_another_kernel_rules_a_node_out() {
        let idle = Capacity { cpus: 2, takes_guests: true, ..Capacity::default() };
        let busy = |demand| entry(1, &Capacity { demand, ..idle }, &idle).map(|it| it.busy);
        assert_eq!([ONE / 2, ONE * 9 / 10, 2 * ONE].map(busy), [0, 1, 2].map(Some));
        let paused = Capacity { cpus: 0, ..idle };
        for node in [
            paused,
            Capacity { takes_guests: false, ..idle },
            Capacity { compatibility: 1, ..idle },
        ] {
            assert!(entry(1, &node, &idle).is_none(), "{node:?}");
        }
        assert!(entry(1, &idle, &paused).is_none());
    }
}
