//! The callbacks through which a subsystem is driven.

use kapi::{module::Unloading, Result};
use netproto::{Class, Message, Slot};

use super::{ioctl::Record, peer::Down};
use crate::subsystems::SUBSYSTEMS;

/// All subsystems, in load order. This is the only access to the registry from a lower layer.
pub(crate) fn all() -> impl Iterator<Item = &'static Subsystem> {
    SUBSYSTEMS.iter().copied()
}

/// What an area of the module offers to the rest. All functions are called in process context.
pub(crate) struct Subsystem {
    /// What it holds, in the plural: "bodies", "files".
    pub(crate) name: &'static str,
    /// Called at load, in list order; if one fails, it and those before it are unloaded.
    pub(crate) load: fn() -> Result,
    /// The machine goes down.
    pub(crate) shutdown: fn(),
    /// Called at unload, in reverse order, and after a load that failed half-way. No message, event
    /// or ioctl comes any more.
    pub(crate) unload: fn(&Unloading),
    /// How many things of this area keep the module. Each must keep a `kapi::module::Hold` too.
    pub(crate) held: fn() -> u64,
    /// The high bytes of its messages' kinds.
    pub(crate) kind_classes: &'static [u8],
    /// A message of one of these classes. On the driver thread: must not block.
    pub(crate) message: fn(Message),
    /// A session with a peer began. On the driver thread: must not block.
    pub(crate) peer_up: fn(Slot),
    /// A session with a peer ended, all in flight is gone. On the driver thread: must not block.
    pub(crate) peer_down: fn(Slot, Down),
    /// After a send was refused as busy there is room again. On the driver thread: must not block.
    pub(crate) writable: fn(Slot, Class),
    /// The daemon closed the device.
    pub(crate) daemon_died: fn(),
    /// Somebody closed the device, by the opener's number.
    pub(crate) opener_closed: fn(u64),
    /// Its control calls.
    pub(crate) ioctls: &'static [Record],
}

impl Subsystem {
    /// An area that does nothing; name what differs with `..Subsystem::NONE`.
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
        opener_closed: |_| (),
        ioctls: &[],
    };
}
