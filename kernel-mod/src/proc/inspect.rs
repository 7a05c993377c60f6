//! Reads the state of a process tree from outside, and finds what prevents it from migrating.

pub(crate) mod exclusion;
pub(crate) mod facts;
pub(crate) mod members;
pub(crate) mod paths;
pub(crate) mod sharing;
pub(crate) mod survey;
