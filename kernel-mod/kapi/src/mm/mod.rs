//! Address spaces, pages, page faults and reclaim.

mod address_space;
pub mod compress;
pub mod evict;
pub mod page;
pub mod page_fault;
mod shared_memory;
pub mod shrinker;
pub mod stable_page;
pub mod vdso;
pub mod vm_flags;

pub use address_space::{Area, AreaKind, How, InsertBatch, Inserted, Mm, Peeked, Present, Run};
