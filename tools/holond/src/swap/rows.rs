//! `clusterctl mem status`: converts the module's remote memory statistics into rows.

use super::requests::GetMemory;
use super::Swap;
use crate::rpc::QUERY_TIME;
use holon_api::rows::{Latencies, List, MemoryPeer, MemoryRow};
use holon_uapi::memory as uapi;
use std::sync::Arc;

const PAGE_BYTES: u64 = 4096;

fn bytes(pages: u64) -> u64 {
    pages.saturating_mul(PAGE_BYTES)
}

fn us(ns: u64) -> f64 {
    // Any real fault time is far below 2^53 ns, so the cast is exact.
    ns as f64 / 1000.0
}

/// The rows of all nodes that are up.
pub(crate) fn all(swap: &Arc<Swap>) -> List<MemoryRow> {
    let mut list = List::new("MemoryList", Vec::new());
    let up = swap.cluster.all_up();
    for (slot, reply) in swap.cluster.call_each(&up, &GetMemory, QUERY_TIME) {
        match reply {
            Ok(row) => list.items.push(row),
            _ => list.missing.push(swap.node.config.name(slot)),
        }
    }
    list
}

/// The row of this node, which has no figures if the module is not loaded.
pub(crate) fn own(swap: &Swap) -> MemoryRow {
    let mut row = MemoryRow { node: swap.node.name().into(), ..MemoryRow::default() };
    let Some(device) = &swap.node.device else { return row };
    if let Ok(status) = device.memory() {
        fill(&mut row, &status);
        let [faults, evicted, fetched] = swap.memory.rates();
        row.faults_per_second = faults;
        (row.evicted_per_second, row.fetched_per_second) = (evicted, fetched);
    }
    let peers = device.memory_peers().unwrap_or_default();
    row.peers = peers.iter().map(|peer| shared(swap.node.config.name(peer.slot), peer)).collect();
    row
}

fn fill(row: &mut MemoryRow, status: &uapi::MemStatus) {
    row.lend_max_bytes = bytes(status.lend_max);
    row.frames_bytes = bytes(status.frames);
    row.promised_bytes = bytes(status.promised);
    row.held_bytes = bytes(status.held);
    row.short = status.flags & uapi::MEM_SHORT != 0;
    row.leaving = status.flags & uapi::MEM_DRAINING != 0;
    row.swapped_bytes = bytes(status.swapped);
    row.to_repair_bytes = bytes(status.to_repair);
    row.evicted_pages = status.evicted;
    row.fetched_pages = status.fetched;
    row.ahead_pages = status.prefetched;
    row.lost_pages = status.lost;
    row.repaired_pages = status.repaired;
    row.misread_pages = status.misread;
    row.faults = status.faults;
    row.fault_median_us = us(status.median_ns);
    row.fault_p99_us = us(status.p99_ns);
    row.fault_p999_us = us(status.p999_ns);
    row.fault_max_us = us(status.max_ns);
    row.fault_latencies = latencies(&status.latencies);
}

/// The non-empty buckets of the latency histogram. The last bucket has no upper bound.
fn latencies(counts: &[u64]) -> Vec<Latencies> {
    let bound = |at: usize| 1_u64.checked_shl(u32::try_from(at).unwrap_or(u32::MAX));
    let all = counts.iter().enumerate().filter(|(_, count)| **count > 0);
    let last = counts.len().saturating_sub(1);
    all.map(|(at, count)| Latencies {
        below_ns: bound(at).filter(|_| at < last).unwrap_or(u64::MAX),
        count: *count,
    })
    .collect()
}

fn shared(node: String, peer: &uapi::MemPeer) -> MemoryPeer {
    let pages = |count: u32| bytes(u64::from(count));
    MemoryPeer {
        node,
        state: match peer.link {
            uapi::MEM_UP => "up",
            uapi::MEM_SILENT => "silent",
            _ if peer.declared_dead != [0; 16] => "given-up",
            _ => "dead",
        }
        .into(),
        promised_bytes: pages(peer.lent_limit),
        held_bytes: pages(peer.lent_held),
        limit_bytes: pages(peer.limit),
        used_bytes: pages(peer.used),
        spare_bytes: pages(peer.spare),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn latencies_that_were_met() {
        let mut counts = [0; uapi::MEM_LATENCIES];
        (counts[10], counts[17], counts[uapi::MEM_LATENCIES - 1]) = (2, 5, 1);
        let told = latencies(&counts);
        let told: Vec<_> = told.iter().map(|one| (one.below_ns, one.count)).collect();
        assert_eq!(told, [(1024, 2), (1 << 17, 5), (u64::MAX, 1)]);
    }
}
