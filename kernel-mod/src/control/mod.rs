//! What a node is, what it holds, and whom it tells what.

pub(crate) mod device;
pub(crate) mod dispatch;
pub(crate) mod held;
pub(crate) mod ioctl;
#[cfg(feature = "selftest")]
mod selftest;
pub(crate) mod sysctls;

use crate::base::subsystem::Subsystem;

/// The base: the node itself, its daemon, the messages between daemons.
pub(crate) static SUBSYSTEM: Subsystem = Subsystem {
    name: "",
    load: || {
        crate::base::node::load()?;
        crate::base::events::load()
    },
    unload: |token| {
        crate::base::events::unload(token);
        crate::base::node::unload(token);
    },
    kind_classes: &[0x01],
    message: crate::base::daemon::message,
    peer_up: crate::base::events::peer_up,
    peer_down: crate::base::events::peer_down,
    opener_closed: crate::base::daemon::closed,
    ioctls: ioctl::RECORDS,
    ..Subsystem::NONE
};
