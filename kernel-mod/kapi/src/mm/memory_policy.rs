//! NUMA memory policies.

/// The policy of a thread or a mapping. Its masks cover the first 64 NUMA nodes.
pub use crate::raw::kpi_memory_policy as MemoryPolicy;
use crate::{raw, task::Task};

/// The policy that a thread has chosen with `set_mempolicy`.
pub fn of_thread(thread: &Task) -> MemoryPolicy {
    let mut out = MemoryPolicy::default();
    // SAFETY: a live task; a writable structure.
    unsafe { raw::kpi_memory_policy_get(thread.as_raw(), &raw mut out) };
    out
}

/// A mask of the NUMA nodes whose memory the caller may use. 0 if the kernel has no NUMA support.
pub fn allowed_nodes() -> u64 {
    // SAFETY: no condition on the caller.
    unsafe { raw::kpi_numa_nodes_allowed() }
}
