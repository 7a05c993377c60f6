//! The interface to user space: `/dev/holon`, and the ioctls and sysctls of the node as a whole.

mod daemon;
mod device;
pub(crate) mod held;
mod ioctl;
#[cfg(feature = "selftest")]
mod selftest;
pub(crate) mod sysctls;

use crate::base::{events, node, subsystem::Subsystem};

/// Loaded first, because it creates the incarnation and the event queue.
pub(crate) static SUBSYSTEM: Subsystem = Subsystem {
    name: "",
    load: || {
        node::load()?;
        events::load()
    },
    unload: |token| {
        events::unload(token);
        node::unload(token);
    },
    kind_classes: &[0x01],
    message: daemon::message,
    peer_up: daemon::peer_up,
    peer_down: daemon::peer_down,
    file_closed: daemon::closed,
    ioctls: ioctl::IOCTLS,
    ..Subsystem::NONE
};
