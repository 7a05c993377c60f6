//! The registry of subsystems, and the callbacks that the transport and the pager receive at load.

use crate::{
    base::subsystem::Subsystem,
    net::PageHandlers,
    pager::{self, Pagers},
};

/// The handlers of page requests and replies that bypass the links.
pub(crate) static PAGE_HANDLERS: PageHandlers = PageHandlers {
    page_request: crate::postcopy::handle_request,
    page_reply: crate::postcopy::handle_fault_reply,
    swap_request: crate::rswap::swap_get,
    swap_reply: crate::rswap::swap_fragment,
};

/// The handlers of faults on remote pages.
pub(crate) static PAGERS: Pagers = Pagers {
    postcopy_fault: crate::postcopy::page_fault,
    postcopy_freed: crate::postcopy::pages_freed,
    swap_fault: crate::rswap::page_fault,
    swap_freed: crate::rswap::page_freed,
    swap_frames: crate::rswap::frames,
    reclaim: crate::rswap::make_room,
    held_by: crate::rswap::held_by,
    with_held: crate::rswap::with_held,
};

/// All subsystems, in load order.
pub(crate) static SUBSYSTEMS: &[&Subsystem] = &[
    &crate::control::SUBSYSTEM,
    &crate::job::SUBSYSTEM,
    // Memory.
    &Subsystem { load: || pager::load(&PAGERS), unload: pager::unload, ..Subsystem::NONE },
    &crate::postcopy::SUBSYSTEM,
    &crate::rswap::SUBSYSTEM,
    // Processes.
    &crate::proc::SUBSYSTEM,
    &crate::job::address::SUBSYSTEM,
    // Files.
    &crate::remote_fd::SUBSYSTEM,
    &crate::fs::SUBSYSTEM,
    &Subsystem { unload: crate::remote_fd::stop_threads, ..Subsystem::NONE },
    #[cfg(feature = "selftest")]
    &crate::net::selftest::SUBSYSTEM,
];
