//! A node's address and its two UDP ports.

use core::{
    fmt::{self, Display, Formatter},
    net::SocketAddrV4,
    num::NonZeroU32,
};

/// Where the node itself is reached.
#[derive(Clone, Copy)]
pub(crate) struct Wire {
    /// Its address.
    pub(crate) local: SocketAddrV4,
    /// The one interface that it talks through; none: whichever leads there.
    pub(crate) device: Option<NonZeroU32>,
    /// Longest datagram, whatever the routes take.
    pub(crate) payload_max: Option<u16>,
}

impl Display for Wire {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        write!(f, "{} dev {}", self.local, self.device.map_or(0, NonZeroU32::get))
    }
}

/// Only root may have a port below it: whoever else sends from a node is not heard as that node.
pub(super) const PRIVILEGED_END: u16 = 1024;

/// Whether a port and the next are root's alone.
pub(super) fn is_privileged(port: u16) -> bool {
    (1..PRIVILEGED_END - 1).contains(&port)
}

/// Where a node sends what somebody waits for, and from where: the port after its own. Queues on
/// the way see another flow in it than in the rest, and so does the driver.
pub(super) fn urgent_of(address: SocketAddrV4) -> SocketAddrV4 {
    SocketAddrV4::new(*address.ip(), address.port().wrapping_add(1))
}
