//! Pages of this node's processes that are elsewhere: the pool of frames that stand for them, and
//! who answers for which.
//!
//! ```text
//!  fault, frame given up ── kapi ──> fault ── by the frame's tag ──┬─> postcopy
//!                                                                  └─> rswap: remote swap
//!  postcopy, rswap ── frames for pages that go or arrive ──> pool
//! ```
//! Both stand on this area, and neither on the other: what one needs of the other it asks for here,
//! and `areas` says who that is.
//!
//! The pool's lock is held while memory is allocated, which may wait for pages to go.

mod fault;
pub(crate) mod lost;
pub(crate) mod pool;

pub(crate) use fault::{kept_by, page_for, space_frames, with_held, Pagers, ShowPage};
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

pub(crate) static SUBSYSTEM: crate::base::subsystem::Subsystem = crate::base::subsystem::Subsystem {
    load: || load(&crate::subsystems::PAGERS),
    unload,
    ..crate::base::subsystem::Subsystem::NONE
};
