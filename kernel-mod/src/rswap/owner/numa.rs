//! Masks and counters for NUMA nodes. Eviction is tracked per node, because an allocation that is
//! bound to one node gains nothing from a page freed on another.

use core::sync::atomic::{AtomicU64, Ordering};

use kapi::mm::shrinker::low_numa_nodes;

/// The number of nodes that are distinguished. All higher nodes share the last index.
const NODES_MAX: usize = 64;

/// A set of NUMA nodes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct NodeMask(u64);

/// One value for each NUMA node.
pub(super) struct PerNode([AtomicU64; NODES_MAX]);

/// The total number of pages evicted from each node.
pub(super) static EVICTED: PerNode = PerNode::new();

fn index(node: u32) -> usize {
    (node as usize).min(NODES_MAX - 1)
}

impl NodeMask {
    pub(super) const ALL: Self = Self(u64::MAX);
    pub(super) const NONE: Self = Self(0);

    pub(super) fn one(node: u32) -> Self {
        Self(1 << index(node))
    }

    /// The nodes that have almost no free pages, or all of them on a machine without NUMA.
    pub(super) fn low_on_memory() -> Self {
        Self(low_numa_nodes())
    }

    pub(super) fn bits(self) -> u64 {
        self.0
    }

    /// The lowest node in the set.
    pub(super) fn first(self) -> Option<u32> {
        (self.0 != 0).then_some(self.0.trailing_zeros())
    }

    pub(super) fn contains(self, node: u32) -> bool {
        self.0 >> index(node) & 1 != 0
    }
}

/// A set to which any task may add, and which the evictor takes.
pub(super) struct AtomicNodeMask(AtomicU64);

impl AtomicNodeMask {
    pub(super) const fn new() -> Self {
        Self(AtomicU64::new(0))
    }

    pub(super) fn add(&self, nodes: NodeMask) {
        self.0.fetch_or(nodes.0, Ordering::AcqRel);
    }

    pub(super) fn take(&self) -> NodeMask {
        NodeMask(self.0.swap(0, Ordering::AcqRel))
    }
}

impl PerNode {
    pub(super) const fn new() -> Self {
        Self([const { AtomicU64::new(0) }; NODES_MAX])
    }

    pub(super) fn get(&self, node: u32) -> &AtomicU64 {
        &self.0[index(node)]
    }

    pub(super) fn all(&self) -> &[AtomicU64] {
        &self.0
    }

    pub(super) fn add(&self, node: u32, count: u64) {
        self.get(node).fetch_add(count, Ordering::AcqRel);
    }

    pub(super) fn sum(&self, nodes: NodeMask) -> u64 {
        let selected = self.0.iter().enumerate().filter(|(at, _)| nodes.0 >> at & 1 != 0);
        selected.map(|(_, number)| number.load(Ordering::Acquire)).sum()
    }
}
