//! Adapts each peer's datagram size to the MTU of its route.

use core::{net::Ipv4Addr, time::Duration};

use netproto::{
    limits::{MTU_PAYLOAD_MAX, MTU_PAYLOAD_MIN},
    Slot,
};

use super::transport::{Inner, Net};

/// Routes are polled, because path MTU discovery can lower an MTU at any time.
pub(super) const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// The length of the IPv4 and UDP headers.
const HEADERS_LEN: usize = 28;

impl Net {
    pub(super) fn update_mtus(&self, inner: &mut Inner) {
        for slot in Slot::all() {
            if let Some(peer) = self.route(slot) {
                self.update_mtu(inner, slot, *peer.address.ip());
            }
        }
    }

    /// Updates the transport only if the route's MTU has changed, so that a link that has fallen
    /// back to small datagrams keeps using them.
    pub(super) fn update_mtu(&self, inner: &mut Inner, slot: Slot, to: Ipv4Addr) {
        let Ok(route_mtu) = self.socket.route_mtu(to) else { return };
        let payload = u16::try_from(route_mtu.saturating_sub(HEADERS_LEN)).unwrap_or(u16::MAX);
        let payload_max = self.endpoint.payload_max.unwrap_or(u16::MAX);
        // If the path's MTU is below the protocol's minimum, IP fragments the datagrams.
        let payload = payload.min(payload_max).clamp(MTU_PAYLOAD_MIN, MTU_PAYLOAD_MAX);
        let known = &mut inner.route_mtus[slot.index()];
        if *known != payload && inner.transport.set_mtu(slot, payload).is_ok() {
            *known = payload;
            self.set_mtu(slot, payload);
        }
    }
}
