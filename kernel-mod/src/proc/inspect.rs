//! Reads the state of a process tree from outside, and finds what prevents it from migrating.

pub(crate) mod blockers;
pub(crate) mod facts;
mod job_control;
pub(crate) mod members;
pub(crate) mod paths;
pub(crate) mod queues;
mod relocation;
pub(crate) mod snapshot;
