//! Address spaces, pages, page faults and reclaim.
//!
//! A page whose data is on another node is represented by a *device page*: a device-private page
//! from the module's pool, which faults on every access. Its *frame* is its page frame number. Its
//! *tag* is a nonzero value that tells the [`page::Pager`] where the data is.

pub mod accessed;
mod address_space;
pub mod cache_page;
pub mod compress;
pub mod evict;
mod fill;
pub mod futex_agent;
pub mod memory_policy;
pub mod page;
pub mod page_fault;
mod shared_memory;
pub mod shrinker;
pub mod snapshot;
pub mod stable_page;
pub mod uncached;
pub mod vdso;
pub mod vm_flags;

pub use address_space::{
    InsertBatch, InsertMode, Inserted, Mm, PageBitmap, Peeked, Run, VmaBacking, VmaRange,
};
