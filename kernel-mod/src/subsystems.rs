//! The registry of subsystems, and the callbacks that the transport and the pager receive at load.

use crate::{
    base::subsystem::Subsystem,
    net::Takers,
    pager::{self, Pagers},
};

/// The handlers of page requests and replies that bypass the links.
pub(crate) static TAKERS: Takers = Takers {
    page_get: crate::postcopy::page_get,
    space_piece: crate::postcopy::space_piece,
    swap_get: crate::rswap::swap_get,
    swap_piece: crate::rswap::swap_piece,
};

/// The handlers of faults on remote pages.
pub(crate) static PAGERS: Pagers = Pagers {
    space_fault: crate::postcopy::page_fault,
    space_freed: crate::postcopy::pages_freed,
    swap_fault: crate::rswap::page_fault,
    swap_freed: crate::rswap::page_freed,
    swap_frames: crate::rswap::frames,
    make_room: crate::rswap::make_room,
    kept_by: crate::rswap::kept_by,
    with_held: crate::rswap::with_held,
};

/// All subsystems, in load order.
pub(crate) static SUBSYSTEMS: &[&Subsystem] = &[
    &crate::control::SUBSYSTEM,
    // Memory.
    &Subsystem { load: || pager::load(&PAGERS), unload: pager::unload, ..Subsystem::NONE },
    &crate::postcopy::SUBSYSTEM,
    &crate::rswap::SUBSYSTEM,
    // Processes.
    &crate::proc::SUBSYSTEM,
    // Files.
    &crate::remote_fd::SUBSYSTEM,
    &crate::fs::SUBSYSTEM,
    #[cfg(feature = "selftest")]
    &crate::net::selftest::SUBSYSTEM,
];
