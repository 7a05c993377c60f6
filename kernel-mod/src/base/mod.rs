//! Services that every subsystem uses: counters, events, ioctl helpers and the node's identity.

pub(crate) mod daemon;
pub(crate) mod dispatch;
pub(crate) mod events;
pub(crate) mod ioctl;
pub(crate) mod log_level;
pub(crate) mod node;
pub(crate) mod peer;
pub(crate) mod stats;
pub(crate) mod subsystem;
