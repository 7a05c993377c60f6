//! Scenarios: tests that run on real guests.
//!
//! Each module is named after the prefix of its scenarios, and `order` lists them all. A module may
//! use its own submodules and `crate::support`, but no other scenario module.

mod address;
mod attacker;
mod bad_input;
mod balance;
mod build;
mod busy_node;
mod compare;
mod drain;
mod everyday;
mod exported;
mod failed_return;
mod failover;
mod far_memory;
mod fence;
mod files;
mod hand_off;
mod held;
mod home;
mod impostor;
mod install;
mod job;
mod join;
mod kill_mid_move;
#[cfg(test)]
mod kinds;
mod lend;
mod lend_home;
mod limits;
mod load_killed;
mod memory;
mod moves;
mod node_killed;
pub(crate) mod order;
mod pipe_node_killed;
mod place;
mod places;
mod pressure;
mod reboot;
mod refused;
mod remote_files;
mod rights;
mod runtime;
mod same;
mod saving;
mod service;
mod service_commands;
mod siting;
mod sockets;
mod source_killed;
mod speed;
mod store;
mod stored;
mod suite;
mod swap;
mod tandem_redis;
mod terminal;
mod threads;
mod tree;
mod trust;
mod upgrade;
mod vfork_refused;
mod via;
mod volume;
mod wireguard;
