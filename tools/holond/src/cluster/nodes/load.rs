//! Measures the load of this node, polls that of the others, and ranks nodes as targets for
//! takeovers and moves.

use super::machines::Machine;
use super::vitals::{self, Stall};
use crate::cluster::record::JobRecord;
use crate::cluster::Cluster;
use crate::host::meminfo;
use crate::rpc::{request, QUERY_TIME};
use procfs::{Current, LoadAverage};
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::Duration;

/// The load and capacity that a daemon reports for its node.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct NodeInfo {
    /// The number of CPUs.
    pub(crate) cpus: u32,
    /// Load average of the last minute.
    pub(crate) load: f64,
    /// Memory, in bytes.
    pub(crate) mem_total: u64,
    /// The memory that is available for new work, in bytes.
    pub(crate) mem_free: u64,
    /// The number of live jobs whose home it is.
    pub(crate) jobs: u32,
    /// The number of processes that have moved there.
    pub(crate) bodies: u32,
    /// The number of processes that have moved away from there.
    pub(crate) surrogates: u32,
    /// The module's version.
    pub(crate) version: String,
    /// The number of runnable threads.
    pub(crate) running: u32,
    /// Whether it refuses the processes and pages of other nodes' jobs.
    pub(crate) refuses_guests: bool,
    /// The [`crate::node::Node::life`] of the daemon that made this report.
    pub(crate) life: u64,
    /// Orders that daemon's reports, which can overtake each other.
    pub(crate) number: u64,
    /// Why its daemon makes no progress.
    #[serde(default)]
    pub(crate) stall: Option<Stall>,
    /// Absent from release 0.2.0. The receiver moves it to [`super::machines::Machines`].
    #[serde(default)]
    pub(crate) machine: Option<Machine>,
}

/// Returns the receiver's load and capacity. A node that does not answer may lose its services.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct GetLoad;
request!(GetLoad => NodeInfo, urgent);

/// Reports the sender's load, because it has begun or ceased to take guests, or its speed has
/// changed.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct UpdateLoad(pub(crate) NodeInfo);
request!(UpdateLoad => ());

/// Reads the figures that come from `/proc`; those that cannot be read are zero.
pub(crate) fn measure() -> NodeInfo {
    let cpus = std::thread::available_parallelism().map_or(1, usize::from);
    let (load, running) = LoadAverage::current().map_or((0.0, 0), |it| load_and_running(&it));
    let memory = meminfo::read();
    NodeInfo {
        cpus: u32::try_from(cpus).unwrap_or(1),
        load,
        running,
        mem_total: memory.total,
        mem_free: memory.available,
        ..NodeInfo::default()
    }
}

fn load_and_running(average: &LoadAverage) -> (f64, u32) {
    // The kernel prints two decimals, which an `f32` holds only approximately.
    let load = (f64::from(average.one) * 100.0).round() / 100.0;
    // The reader itself is running.
    (load, average.cur.saturating_sub(1))
}

/// What the largest process that fits into a node adds to the timeout of a move or a checkpoint, at
/// timescale 1.
pub(crate) fn time_for_memory(cluster: &Cluster) -> Duration {
    let largest = cluster.state().loads.values().map(|info| info.mem_total).max().unwrap_or(0);
    let extra = sched_migrate::Timing::standard().extra_for(largest / ckpt::limits::PAGE_LEN);
    Duration::from_nanos(extra.as_ns())
}

/// What the memory, threads and descriptors of the largest tree, and its slow progress, can add to
/// the timeout of a move, at timescale 1.
pub(crate) fn time_for_tree(cluster: &Cluster) -> Duration {
    let threads = ckpt::limits::THREADS_MAX as u64;
    let timing = sched_migrate::Timing::standard();
    let extra = timing.extra_for_threads(threads).plus(timing.extra_for_descriptors(u64::MAX));
    time_for_memory(cluster) + Duration::from_nanos(extra.plus(timing.overtime).as_ns())
}

/// The CPUs that a node offers to placed programs.
pub(crate) fn offered_cpus(info: &NodeInfo, cordoned: bool) -> u16 {
    if cordoned || info.refuses_guests {
        return 0;
    }
    u16::try_from(info.cpus.max(1)).unwrap_or(u16::MAX)
}

/// The candidate with the lowest load per CPU among those that take guests and have enough free
/// memory. The third element of a candidate counts work that its load does not show yet.
pub(crate) fn best(candidates: &[(u32, NodeInfo, u32)], bytes: u64) -> Option<u32> {
    let room = |info: &NodeInfo, coming: u32| {
        (info.load + f64::from(coming)) / f64::from(info.cpus.max(1))
    };
    let fits =
        candidates.iter().filter(|(_, info, _)| !info.refuses_guests && info.mem_free > bytes);
    fits.min_by(|a, b| room(&a.1, a.2).total_cmp(&room(&b.1, b.2))).map(|(slot, ..)| *slot)
}

/// The number of a home's jobs that have not ended.
pub(crate) fn count_jobs<'a>(records: impl Iterator<Item = &'a JobRecord>, home: u32) -> u32 {
    let count = records.filter(|r| r.home == home && !r.state().is_over()).count();
    u32::try_from(count).unwrap_or(u32::MAX)
}

/// Polls the load of all connected nodes, for a decision that needs current figures.
pub(crate) fn refresh_loads(cluster: &Arc<Cluster>) {
    poll(cluster, &cluster.all_up());
}

/// Polls some nodes, and drops the load of those that do not respond. Returns whether any did.
pub(super) fn poll(cluster: &Arc<Cluster>, slots: &[u32]) -> bool {
    let replies = cluster.call_each(slots, &GetLoad, QUERY_TIME);
    let has_reply = replies.iter().any(|(_, reply)| reply.is_ok());
    let mut state = cluster.state();
    for (slot, reply) in replies {
        match reply {
            Ok(info) => state.note_load(slot, info),
            Err(_) => drop(state.loads.remove(&slot)),
        }
    }
    has_reply
}

/// The connected nodes whose daemon has not responded.
pub(crate) fn silent(cluster: &Cluster) -> Vec<u32> {
    let mut up = cluster.all_up();
    let state = cluster.state();
    up.retain(|slot| !state.loads.contains_key(slot));
    up
}

/// Polls all [`silent`] nodes at once.
pub(crate) fn poll_all_silent(cluster: &Arc<Cluster>) {
    poll(cluster, &silent(cluster));
}

/// Polls one of the [`silent`] nodes, a different one in each round.
pub(crate) fn poll_silent(cluster: &Arc<Cluster>, round: u64) {
    let silent = silent(cluster);
    if let Some(turn) = round.checked_rem(silent.len() as u64) {
        poll(cluster, &[silent[turn as usize]]);
    }
}

/// Polls the voters with lower slots, nearest first, until one responds. If none does, this node
/// finds that it coordinates takeovers. Asking the coordinator itself would make its traffic grow
/// with the cluster.
pub(crate) fn poll_predecessor(cluster: &Arc<Cluster>) {
    for slot in cluster.voters().into_iter().rev().filter(|slot| *slot < cluster.node.own()) {
        let has_responded = cluster.state().loads.contains_key(&slot);
        if has_responded && poll(cluster, &[slot]) {
            return;
        }
    }
}

/// This node's load and capacity.
pub(crate) fn info(cluster: &Cluster) -> NodeInfo {
    let counts = cluster.node.device.as_ref().and_then(|d| d.counts().ok()).unwrap_or_default();
    let (measured, version) = (measure(), cluster.node.module_version());
    let stall = vitals::stall(cluster);
    let mut state = cluster.state();
    state.reports += 1;
    NodeInfo {
        jobs: count_jobs(state.jobs.all(), cluster.node.own()),
        bodies: counts.bodies,
        surrogates: counts.surrogates,
        version,
        refuses_guests: state.refusal.is_some(),
        life: cluster.node.life,
        number: state.reports,
        stall,
        machine: state.machines.get(cluster.node.own()).cloned(),
        ..measured
    }
}

/// Publishes the measured speed of this node.
pub(crate) fn set_speed(cluster: &Arc<Cluster>, speed: u32) {
    let own = cluster.node.own();
    let before = cluster.state().machines.get(own).cloned().unwrap_or_default();
    if before.speed != speed {
        cluster.state().machines.note(own, Some(Machine { speed, ..before }));
        cluster.broadcast(UpdateLoad(info(cluster)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_proc() {
        use procfs::FromRead;
        let average = LoadAverage::from_read(&b"0.12 0.40 0.30 3/123 4567\n"[..]).expect("parsed");
        assert_eq!(load_and_running(&average), (0.12, 2));
        let own = measure();
        assert!(own.cpus > 0 && own.mem_total > own.mem_free && own.mem_free > 0);
    }

    fn node(cpus: u32, load: f64, mem_free: u64) -> NodeInfo {
        NodeInfo { cpus, load, mem_free, ..NodeInfo::default() }
    }

    #[test]
    fn work_goes_where_there_is_room() {
        let nodes = [(0, node(2, 2.0, 100), 0), (1, node(4, 2.0, 100), 0), (2, node(1, 0.0, 9), 0)];
        assert_eq!(best(&nodes, 50), Some(1), "slot 2 lacks the memory");
        assert_eq!(best(&nodes, 5), Some(2));
        assert_eq!(best(&nodes, 100), None);
        let busy = [(0, node(1, 0.0, 100), 2), (1, node(1, 0.5, 100), 0)];
        assert_eq!(best(&busy, 1), Some(1), "what is on its way counts");
    }

    #[test]
    fn cordoned_nodes_get_nothing() {
        assert_eq!(offered_cpus(&node(2, 0.0, 1), true), 0);
        assert_eq!(offered_cpus(&node(2, 9.0, 1), false), 2);
    }
}
