//! The job init: PID 1 of a job on one node.
//!
//! `holond` starts `holond job-init`, which creates the job's namespaces, becomes PID 1 in them,
//! sets up the mounts, and then serves [`proto`] on a Unix socket. It starts commands, forks
//! restore helpers with given PIDs, sends signals, reaps orphans, keeps proxies for processes on
//! other nodes, and keeps PID allocation within this node's range. It is single-threaded, so it can
//! fork safely, and it survives a restart of the daemon.

pub(crate) mod carried;
mod cursor;
mod inherit;
mod ipc_limits;
mod job_control;
mod main_loop;
mod plan;
pub(crate) mod portable;
pub(crate) mod proto;
mod proxies;
pub(crate) mod sandbox;
pub(crate) mod scratch;
mod setup;
pub(crate) mod software;
mod spawn;
mod view;
pub(crate) mod workspace;

pub use setup::run;
pub(crate) use setup::READY;
#[cfg(test)]
pub(crate) use view::tests::create_stores;
pub(crate) use view::STAGE;
