//! Decides where processes run.

pub(crate) mod drain;
pub(crate) mod placement;
