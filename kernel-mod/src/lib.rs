//! Holon's kernel module. It feeds kernel events to the sans-IO protocol crates, and performs their
//! effects through `kapi`, which contains all the `unsafe` code.
//!
//! # Layers
//! Each module may use only those listed after it. `cargo xtask check` enforces this.
//!
//! - [`lifecycle`] loads and unloads the module.
//! - [`subsystems`] lists the subsystems and connects their callbacks.
//! - [`control`] implements `/dev/holon`, and the ioctls and sysctls of the node as a whole.
//! - [`proc`] dumps, restores and migrates processes, and runs their surrogates.
//! - [`fs`] is the client and the server of holonfs.
//! - [`remote_fd`] forwards operations on pipes, terminals and sockets.
//! - [`rswap`] swaps cold pages to other nodes.
//! - [`postcopy`] fetches the memory that a moved process left behind.
//! - [`pager`] dispatches faults on remote pages to the previous two.
//! - [`job`] is the table of this node's jobs.
//! - [`net`] is the transport between nodes.
//! - [`base`] has the counters, the event queue and the types that all subsystems share.
//!
//! Messages, ioctls and peer events travel upwards through [`base::subsystem`], which is allowed to
//! read the list in [`subsystems`].
#![no_std]
#![deny(unsafe_code)]

extern crate alloc;

mod base;
mod control;
mod fs;
mod job;
mod lifecycle;
mod net;
mod pager;
mod postcopy;
mod proc;
mod remote_fd;
mod rswap;
mod subsystems;

kapi::declare_module!(lifecycle::HOLON);
