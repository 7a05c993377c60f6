//! A node's address and its two UDP ports.

use core::{
    fmt::{self, Display, Formatter},
    net::SocketAddrV4,
    num::NonZeroU32,
};

/// This node's network settings.
#[derive(Clone, Copy)]
pub(crate) struct Endpoint {
    pub(crate) local: SocketAddrV4,
    /// The interface to which the sockets are bound, if any.
    pub(crate) device: Option<NonZeroU32>,
    /// An upper limit on the datagram size, in addition to the route's MTU.
    pub(crate) payload_max: Option<u16>,
}

impl Display for Endpoint {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        write!(f, "{} dev {}", self.local, self.device.map_or(0, NonZeroU32::get))
    }
}

/// Only root can bind a port below this, so other users cannot impersonate their node.
pub(super) const PRIVILEGED_END: u16 = 1024;

/// Whether both `port` and the urgent port after it are privileged.
pub(super) fn is_privileged(port: u16) -> bool {
    (1..PRIVILEGED_END - 1).contains(&port)
}

/// The address of a node's urgent socket. A separate port makes urgent datagrams a separate flow
/// for network queues, and gives them their own receive queue.
pub(super) fn urgent_address(address: SocketAddrV4) -> SocketAddrV4 {
    SocketAddrV4::new(*address.ip(), address.port().wrapping_add(1))
}
