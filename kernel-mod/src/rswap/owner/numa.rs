//! Masks and counters for NUMA nodes. Eviction is tracked per node, because an allocation that is
//! bound to one node gains nothing from a page freed on another.

use core::sync::atomic::{AtomicU64, Ordering};

use kapi::mm::shrinker::nodes_short;

/// The number of nodes that are distinguished. All higher nodes share the last index.
const COUNT: usize = 64;

/// A set of NUMA nodes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Nodes(u64);

/// One value for each NUMA node.
pub(super) struct ByNode([AtomicU64; COUNT]);

/// The total number of pages evicted from each node.
pub(super) static GONE: ByNode = ByNode::new();

fn place(node: u32) -> usize {
    (node as usize).min(COUNT - 1)
}

impl Nodes {
    pub(super) const ALL: Self = Self(u64::MAX);
    pub(super) const NONE: Self = Self(0);

    pub(super) fn one(node: u32) -> Self {
        Self(1 << place(node))
    }

    /// The nodes that have almost no free pages, or all of them on a machine without NUMA.
    pub(super) fn short() -> Self {
        Self(nodes_short())
    }

    pub(super) fn bits(self) -> u64 {
        self.0
    }

    /// The lowest node in the set.
    pub(super) fn first(self) -> Option<u32> {
        (self.0 != 0).then_some(self.0.trailing_zeros())
    }

    pub(super) fn has(self, node: u32) -> bool {
        self.0 >> place(node) & 1 != 0
    }
}

/// A set to which any task may add, and which the evictor takes.
pub(super) struct Asked(AtomicU64);

impl Asked {
    pub(super) const fn new() -> Self {
        Self(AtomicU64::new(0))
    }

    pub(super) fn add(&self, nodes: Nodes) {
        self.0.fetch_or(nodes.0, Ordering::AcqRel);
    }

    pub(super) fn take(&self) -> Nodes {
        Nodes(self.0.swap(0, Ordering::AcqRel))
    }
}

impl ByNode {
    pub(super) const fn new() -> Self {
        Self([const { AtomicU64::new(0) }; COUNT])
    }

    pub(super) fn of(&self, node: u32) -> &AtomicU64 {
        &self.0[place(node)]
    }

    pub(super) fn all(&self) -> &[AtomicU64] {
        &self.0
    }

    pub(super) fn add(&self, node: u32, count: u64) {
        self.of(node).fetch_add(count, Ordering::AcqRel);
    }

    pub(super) fn sum(&self, nodes: Nodes) -> u64 {
        let selected = self.0.iter().enumerate().filter(|(at, _)| nodes.0 >> at & 1 != 0);
        selected.map(|(_, number)| number.load(Ordering::Acquire)).sum()
    }
}
