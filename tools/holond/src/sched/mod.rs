//! Decides where processes run.

pub(crate) mod drain;
