//! Post-copy: the pages that a process left behind when it moved, fetched while it runs.
//!
//! ```text
//!  fault ──> fetch ──PAGE_GET──> (peer) serve ──> source: the address space that was left
//!  stream ─────┘ <── pieces (to a fault), PAGE_DATA (to the stream) ── (peer)
//!  insert: fills a new address space with pages of the pool, each tagged with its place
//! ```
//! [`space`] is what the rest of the module uses, [`pagemap`] tells where a process has pages.
//!
//! Locks, outermost first: `Sources` mutex; `TargetSpace::places`; spin locks (each alone).

mod batch;
mod fault;
mod fetch;
mod insert;
pub(crate) mod pagemap;
mod reply;
#[cfg(feature = "selftest")]
mod selftest;
mod serve;
mod source;
pub(crate) mod space;
mod stats;
mod stream;
mod subsystem;
mod sysctls;
mod target;
mod whole;
mod wire;

pub(crate) use fault::{page_fault, pages_freed};
use subsystem::{get, Postcopy};
pub(crate) use subsystem::{page_get, space_piece, SUBSYSTEM};
