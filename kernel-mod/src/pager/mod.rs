//! The support for remote pages that post-copy and remote swap share.
//!
//! A page that is on another node is represented in the page table by a *frame*, a device-private
//! page from the [`pool`]. A frame has no data, only a *tag* that identifies the remote page. The
//! kernel calls the module when a task faults on a frame, and when a frame is freed.
//!
//! ```text
//!  fault, frame freed ── kapi ──> fault ── by tag ──┬─> postcopy
//!                                                   └─> rswap
//! ```
//!
//! Both subsystems are in higher layers, so their callbacks are passed to [`load`].

mod fault;
pub(crate) mod lost;
pub(crate) mod pool;

pub(crate) use fault::{
    alloc_fault_page, held_by, postcopy_frames, with_held, PageVisitor, Pagers,
};
use kapi::{mm::page, module::Unloading, Result};

/// Registers the callbacks. Must run before post-copy and remote swap are loaded.
pub(crate) fn load(pagers: &'static Pagers) -> Result {
    pool::load()?;
    fault::PAGERS.set(pagers)?;
    page::set_pager(pagers)
}

/// Must run after post-copy and remote swap have been unloaded.
pub(crate) fn unload(token: &Unloading) {
    pool::unload(token);
    page::clear_pager(token);
    fault::PAGERS.clear(token);
}
