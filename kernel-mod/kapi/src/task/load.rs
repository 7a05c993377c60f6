//! The scheduler's counters for the processes of balanced jobs, and the module's own.

use rust_alloc::vec::Vec;

use crate::{alloc::default_vec, errno::Result, module::Unloading, raw};

/// The counters of one process.
pub use crate::raw::kpi_load as Process;
/// The counters of the node.
pub use crate::raw::kpi_node_load as Node;

/// A sample of the node and its processes.
pub struct Sample {
    /// The node.
    pub node: Node,
    /// As many processes as were asked for.
    pub processes: Vec<Process>,
    /// How many there are.
    pub count: u32,
}

/// Samples the node, and up to `room` processes.
pub fn sample(room: u32) -> Result<Sample> {
    let (mut node, mut processes) = (Node::default(), default_vec(room as usize)?);
    // SAFETY: a writable structure, and an array of `room` entries.
    let count = unsafe { raw::kpi_load_list(&raw mut node, processes.as_mut_ptr(), room) };
    processes.truncate(count as usize);
    Ok(Sample { node, processes, count })
}

/// Counts time that the calling process has waited for another node's reply. Does not sleep.
pub fn charge_home_wait(ns: u64) {
    // SAFETY: no condition on the caller.
    unsafe { raw::kpi_load_charge(ns, 0) }
}

/// Counts time that the calling process has waited for a swapped page. Does not sleep.
pub fn charge_swap_wait(ns: u64) {
    // SAFETY: no condition on the caller.
    unsafe { raw::kpi_load_charge(0, ns) }
}

/// Frees the counters.
pub fn end(_token: &Unloading) {
    // SAFETY: no condition on the caller.
    unsafe { raw::kpi_load_fini() }
}
