//! Tests with a client and a server in temporary directories.

mod clocks;
mod faults;
mod rig;
mod runs;
mod workspaces;
