//! Load balancing on two guests with one CPU each. All work is submitted on node1, by the ordinary
//! user. The programs that run in the guests are in `qemu-testbed/scenario/bench`.

pub(super) mod arrivals;
pub(super) mod batch;
pub(super) mod defaults;
pub(super) mod many;
pub(super) mod memory;
pub(super) mod overhead;
pub(super) mod peers;
pub(super) mod steady;
