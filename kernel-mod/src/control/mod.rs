//! What a node is, what it holds, and whom it tells what.

mod daemon;
mod device;
pub(crate) mod held;
mod ioctl;
#[cfg(feature = "selftest")]
mod selftest;
pub(crate) mod sysctls;

use crate::base::{events, node, subsystem::Subsystem};

/// The base: the node itself, its daemon, the messages between daemons.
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
    opener_closed: daemon::closed,
    ioctls: ioctl::RECORDS,
    ..Subsystem::NONE
};
