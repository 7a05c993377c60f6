//! The callbacks through which a subsystem is driven.

use kapi::{module::Unloading, Result};
use netproto::{Class, Message, Slot};

use super::{ioctl::Ioctl, peer::Down};
use crate::subsystems::SUBSYSTEMS;

/// All subsystems, in load order. This is the only access to the registry from a lower layer.
pub(crate) fn all() -> impl Iterator<Item = &'static Subsystem> {
    SUBSYSTEMS.iter().copied()
}

/// A subsystem's callbacks. All run in process context. `message`, `peer_up`, `peer_down` and
/// `writable` run on `holon-driver`, which serves all peers, so they must not block.
pub(crate) struct Subsystem {
    /// The name of the objects that `held` counts, such as "files". If empty, they are not
    /// reported.
    pub(crate) name: &'static str,
    /// Called at load, in list order; if one fails, it and those before it are unloaded.
    pub(crate) load: fn() -> Result,
    /// Called before a reboot or power-off.
    pub(crate) shutdown: fn(),
    /// Called in reverse order at unload, or after a failed load. Messages, events and ioctls have
    /// stopped by then.
    pub(crate) unload: fn(&Unloading),
    /// Counts the objects that keep the module in use. Each must also pin the module.
    pub(crate) held: fn() -> u64,
    /// The high bytes of the message kinds that `message` handles.
    pub(crate) kind_classes: &'static [u8],
    pub(crate) message: fn(Message),
    /// A session has started.
    pub(crate) peer_up: fn(Slot),
    /// A session has ended, and its messages in flight were discarded.
    pub(crate) peer_down: fn(Slot, Down),
    /// A send queue that was full has room again.
    pub(crate) writable: fn(Slot, Class),
    /// The daemon closed the device.
    pub(crate) daemon_died: fn(),
    /// The open file of `/dev/holon` with this ID was closed.
    pub(crate) file_closed: fn(u64),
    pub(crate) ioctls: &'static [Ioctl],
}

impl Subsystem {
    /// Callbacks that do nothing, for use as `..Subsystem::NONE`.
    pub(crate) const NONE: Self = Self {
        name: "",
        load: || Ok(()),
        shutdown: || (),
        unload: |_| (),
        held: || 0,
        kind_classes: &[],
        message: |_| (),
        peer_up: |_| (),
        peer_down: |_, _| (),
        writable: |_, _| (),
        daemon_died: || (),
        file_closed: |_| (),
        ioctls: &[],
    };
}
