//! The protocols and policies for memory that resides on another node.
//!
//! - Post-copy ([`source`], [`target`], [`fetch`], [`stream`]) transfers the pages of a process
//!   after it has moved, both on demand and in the background. [`shared`] avoids sending a page
//!   again for each forked process.
//! - Remote swap ([`rswap`]) evicts pages to other nodes when memory is short. [`cold`] selects the
//!   pages to evict, and [`prefetch`] those to fetch ahead of a fault.
//! - [`fs`] contains the caching rules of holonfs.
//! - [`uncached`] emulates the accesses to shared memory that stays at home.
//!
//! Post-copy exchanges these messages:
//!
//! ```text
//!  node where the process was                       node where it is now
//!  [`source::Source`]  <── PAGE_GET ──  [`fetch::Table`] <── fault
//!       │                                    ^      ^
//!       └──────────── PAGE_DATA ─────────────┘      └── [`stream::Stream`]
//!                <── SPACE_DONE ──  [`target::Target`]
//! ```
//!
//! The crate is sans-IO: it uses no page tables, sockets, clocks or locks. Its caller, the
//! *driver*, supplies events and the current time. Replies from peers are checked against pending
//! requests, and rejected if they do not match. Allocation failures are returned as errors.
//!
//! `netproto` defines the IDs, time types and wire formats. The kernel module's `postcopy` and
//! `rswap` subsystems own the paging state machines, and protect each with its own lock.
#![no_std]
#![forbid(unsafe_code)]
#![deny(clippy::as_conversions, clippy::indexing_slicing, clippy::unwrap_used)]

extern crate alloc;

pub mod cold;
pub mod fetch;
pub mod fs;
pub mod histogram;
pub mod hot;
pub mod huge;
pub mod latency;
pub mod limits;
pub mod prefetch;
pub mod reassembly;
pub mod retry;
pub mod rswap;
pub mod run;
pub mod shared;
pub mod source;
pub mod stream;
pub mod tag;
pub mod target;
pub mod uncached;
