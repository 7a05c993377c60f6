//! Decides where processes run.

pub(crate) mod balance;
pub(crate) mod drain;
pub(crate) mod owner;
pub(crate) mod placement;
pub(crate) mod services;
