//! Builds on two guests with one CPU each. Holon is compared with one node outside of any job, with
//! distcc and with icecream. `qemu-testbed/scenario/bench/projects.sh` creates the projects.

mod activity;
mod home_share;
mod loads;
mod peers;
mod runs;

pub(super) use loads::{c, cargo, cxx, first, on_many, small};
pub(super) use peers::{FASTEST_FOR_C, FASTEST_FOR_CXX, PEERS};
