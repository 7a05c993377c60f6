//! Exec placement: which programs are placed, and on which node. These are pure functions of the
//! configuration and the load that the daemon supplies.

pub mod balance;
pub mod names;
