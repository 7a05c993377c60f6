//! Connects clients to the terminals and standard streams of their jobs.

pub(crate) mod input;
pub(crate) mod reattach;
pub(crate) mod requests;
pub(crate) mod run;
pub(crate) mod stand_in;
