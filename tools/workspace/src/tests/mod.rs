//! Tests with a client and a server in temporary directories.

mod clocks;
mod earlier;
mod faults;
mod projects;
mod released;
mod rig;
mod runs;
mod withheld;
mod workspaces;
