//! Collects the free capacity of the nodes for the module. It comes from their balancers, whose
//! figures include the processes that are on their way there.

use super::Placement;
use crate::balance::requests::AskBalancer;
use crate::cluster::nodes::load;
use crate::rpc::QUERY_TIME;
use holon_uapi::load::NodeCapacity;
use sched_migrate::policy::balancer::{Capacity, Request, ONE};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// How long the module may use a report, at timescale 1.
pub(super) const REPORT_TIME: Duration = Duration::from_secs(3);
/// How long a poll is reused, so that all jobs share one per tick.
const REUSE_TIME: Duration = Duration::from_millis(500);
const PAGE_LEN: u64 = 4096;

/// The capacity of each node that has replied, by slot.
pub(super) type Capacities = BTreeMap<u32, Capacity>;

/// The current capacity of this node and its open peers, which the module then has too.
pub(super) fn current(placement: &Placement) -> Capacities {
    let mut polled = placement.polled.lock();
    polled.take_if(|(at, _)| at.elapsed() > REUSE_TIME);
    let (_, capacities) = polled.get_or_insert_with(|| {
        let (mut slots, silent) = (placement.open_peers(), load::silent(&placement.cluster));
        slots.retain(|slot| !silent.contains(slot));
        slots.push(placement.node.own());
        let capacities = poll(placement, &slots);
        (Instant::now(), capacities)
    });
    capacities.clone()
}

/// Probes nodes and gives the module their reports. A peer that does not reply counts as silent,
/// and gets neither probes nor programs until its daemon responds again.
pub(super) fn poll(placement: &Placement, slots: &[u32]) -> Capacities {
    let (node, cluster, mut capacities) = (&placement.node, &placement.cluster, Capacities::new());
    for (slot, reply) in cluster.call_each(slots, &AskBalancer(Request::Probe), QUERY_TIME) {
        if let Ok(reply) = reply {
            capacities.insert(slot, reply.0.capacity);
        } else if slot != node.own() {
            cluster.state().loads.remove(&slot);
        }
    }
    let entries = Vec::from_iter(capacities.iter().map(|(&slot, it)| NodeCapacity {
        slot,
        cpus: it.cpus,
        busy: busy(it),
        reserved: 0,
        free_pages: it.available / PAGE_LEN,
    }));
    let result = node.device.as_ref().map(|it| it.capacity_set(&entries, node.time(REPORT_TIME)));
    if let Some(Err(errno)) = result {
        log::warn!("the module refused the capacity of the nodes: {errno}");
    }
    capacities
}

/// A node's runnable threads. The daemons of an idle node can keep more than half a CPU busy for a
/// moment, so only three quarters are rounded up.
pub(super) fn busy(node: &Capacity) -> u32 {
    u32::try_from(node.demand.saturating_add(ONE / 4) / ONE).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn half_a_busy_cpu_is_noise() {
        let busy = |demand| busy(&Capacity { demand, ..Capacity::default() });
        assert_eq!([ONE / 2, ONE * 9 / 10, 2 * ONE].map(busy), [0, 1, 2]);
    }
}
