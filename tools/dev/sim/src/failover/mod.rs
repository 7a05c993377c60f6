//! A service and its volume under power cuts, cut links, pauses, clock drift and lasting faults.
//!
//! The transport, the lease, the log's state machine and the rules for reservations are the
//! product's. The daemon's sequence of steps, Raft, the disk and DRBD are models. The voters do not
//! change, and the service does not move live.

mod daemon;
mod faults;
mod lasting;
mod log;
mod machine;
mod options;
mod stamps;
mod storage;
mod vitals;
mod world;

pub use faults::{run, try_run, Outcome};
pub use options::{Bug, Lasting, Medium, Options};
pub use world::{Promise, Violation};

const MS: u64 = 1_000_000;
const SECOND: u64 = 1000 * MS;
