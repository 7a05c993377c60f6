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
use kapi::mm::page;

use crate::base::subsystem::Subsystem;

/// The area: the first that is loaded of those with pages elsewhere, and the last that goes.
pub(crate) static SUBSYSTEM: Subsystem = Subsystem {
    load: || {
        pool::load()?;
        page::set_pager(&fault::FAULTS)
    },
    unload: |token| {
        pool::unload(token);
        page::clear_pager(token);
    },
    ..Subsystem::NONE
};
