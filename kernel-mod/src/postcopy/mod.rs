//! Post-copy: fetches the memory of a moved process while it already runs on the target.
//!
//! The source keeps the old address space alive. The target fills the new one with frames of the
//! [`pager`](crate::pager), each of which represents one *remote page*. Page faults and a
//! background stream then replace the frames with the real pages.
//!
//! ```text
//!  target node                                   source node
//!  fault ──┬─> fetch ─────── PAGE_GET ─────────> serve ── reads ──> source
//!  stream ─┘     ^                                 │
//!                ├── fragments (to a fault) ───── reply
//!                └── PAGE_DATA (to the stream) ────┘
//! ```
//!
//! Other subsystems use [`address_space`] and [`pagemap`]. The state machines are in `vm_remote`.
//!
//! # Invariants
//! - The source serves pages only after the process has been frozen, and only to its target.
//! - A page that cannot be fetched raises `SIGBUS`. It never reads as zeros.
//! - Data is fetched before the page table is changed. No task therefore waits for the network on a
//!   migration entry, where it could not be killed.
//!
//! # Locks
//! The order is `Sources::spaces`, then `TargetSpace::pages`, then the spinlocks, which never nest.
//! The mutexes of [`shared`] are taken without the first two, and before `SourceSpace::named`.
//! Requests and replies to faults arrive in softirq context, and frames are freed in any context,
//! so those paths use only spinlocks and preallocated tables.

pub(crate) mod address_space;
mod batch;
mod fault;
mod fetch;
mod hot;
mod huge;
mod insert;
pub(crate) mod pagemap;
mod reply;
#[cfg(feature = "selftest")]
mod selftest;
mod serve;
mod shared;
mod source;
mod stats;
mod stream;
mod subsystem;
mod sysctls;
mod target;
mod wire;

pub(crate) use fault::{page_fault, pages_freed};
use subsystem::{get, Postcopy};
pub(crate) use subsystem::{handle_fault_reply, handle_request, SUBSYSTEM};
