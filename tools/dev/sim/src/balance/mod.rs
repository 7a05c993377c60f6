//! The production load balancer on simulated nodes.
//!
//! Each node runs a real `Balancer`. Its CPUs are shared equally among its tasks, in steps of
//! 10 ms, and it is sampled the way the daemon samples a kernel. Messages are delayed and lost,
//! moves take time and may fail, and nodes can be killed. A seed determines the whole run.

mod cluster;
mod driver;
mod node;
mod setup;
mod task;
pub mod workload;

pub use cluster::{Cluster, Moved, Totals};
pub use setup::{Machine, Policy, Setup};
pub use task::Program;
