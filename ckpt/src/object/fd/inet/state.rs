//! Reads and changes the fields of [`Inet::state`] that concern a socket's place in its job.

use alloc::collections::TryReserveError;
use alloc::vec::Vec;
use core::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use core::ops::Range;

use super::{
    Inet, ERROR, GROUP, IN_FLIGHT, IS_CONFINED, LIMIT, LOCKS, PEER_PORT, PROTOCOL, RECEIVE_BUFFER,
    SEND_BUFFER, SHUTDOWN, SOCKET_STATE, STATE, STATE_LEN, USER,
};
use crate::bytes::Bytes;

const LOCAL: Range<usize> = 0..16;
const PORT_ID: Range<usize> = 0..4;
const PEER: Range<usize> = 16..32;
const LOCAL_PORT: Range<usize> = 32..34;
const FAMILY: Range<usize> = 36..38;
const HAS_WINDOW_CLAMP: Range<usize> = 58..59;
const SEND_SEQ: Range<usize> = 84..88;
const RECEIVE_SEQ: Range<usize> = 88..92;
const HAS_FIN: Range<usize> = 96..100;

/// The layout of `struct inet_pending`, which begins with a state.
const PENDING_LEN: usize = 188;
const PENDING_IS_ACKED: usize = 186;

const AF_INET: u32 = 2;
const AF_INET6: u32 = 10;
const AF_NETLINK: u32 = 16;
const NETLINK_ROUTE: u32 = 0;
const IPPROTO_TCP: u32 = 6;
const IPPROTO_UDP: u32 = 17;
const TCP_ESTABLISHED: u32 = 1;
const TCP_SYN_SENT: u32 = 2;
const TCP_CLOSE: u32 = 7;
const TCP_LISTEN: u32 = 10;
const TCP_NEW_SYN_RECV: u32 = 12;
const SS_CONNECTED: u32 = 3;
const BOTH_DIRECTIONS: u32 = 3;
const ECONNRESET: u32 = 104;
const BINDADDR_LOCK: u32 = 4;
const BINDPORT_LOCK: u32 = 8;
const CONNECT_BIND: u32 = 16;

/// What a socket is being used for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// UDP, with or without a peer.
    Datagram,
    /// TCP without a peer. It may be bound.
    Unconnected,
    /// It accepts connections.
    Listener,
    /// It has sent a SYN, and has no answer yet.
    Connecting,
    /// One end of a connection, which may be half closed.
    Connection,
    /// A connection that has been closed by both sides, reset or refused.
    Ended,
    /// A netlink socket for interfaces and routes, which has no address and no port.
    Routing,
}

/// A connection that a listener has yet to accept.
#[derive(Debug)]
pub struct Pending {
    /// The listener's end.
    pub socket: Inet,
    /// Whether the client is known to count itself as connected.
    pub is_connected: bool,
}

/// Whether the address means something else on another node.
pub(crate) fn is_of_node(address: IpAddr) -> bool {
    !address.is_loopback() && !address.is_unspecified()
}

impl Inet {
    /// Whether it is a TCP, UDP or routing socket.
    pub(crate) fn is_known(&self) -> bool {
        let is_known = matches!(
            (self.get(FAMILY), self.get(PROTOCOL)),
            (AF_INET | AF_INET6, IPPROTO_TCP | IPPROTO_UDP) | (AF_NETLINK, NETLINK_ROUTE)
        );
        is_known && self.state.len() == STATE_LEN
    }

    /// What it is being used for.
    pub fn role(&self) -> Role {
        match self.get(STATE) {
            _ if self.get(FAMILY) == AF_NETLINK => Role::Routing,
            _ if self.get(PROTOCOL) != IPPROTO_TCP => Role::Datagram,
            TCP_LISTEN => Role::Listener,
            TCP_SYN_SENT => Role::Connecting,
            TCP_CLOSE if self.get(PEER_PORT) == 0 => Role::Unconnected,
            TCP_CLOSE => Role::Ended,
            _ => Role::Connection,
        }
    }

    fn name(&self, address: Range<usize>, port: Range<usize>) -> SocketAddr {
        let bytes = self.state.get(address).and_then(<[u8]>::first_chunk).copied();
        let bytes @ [a, b, c, d, ..]: [u8; 16] = bytes.unwrap_or_default();
        let address = match self.get(FAMILY) {
            AF_INET => IpAddr::V4(Ipv4Addr::new(a, b, c, d)),
            _ => Ipv6Addr::from(bytes).to_canonical(),
        };
        let [high, low, ..] = self.get(port).to_le_bytes();
        SocketAddr::new(address, u16::from_be_bytes([high, low]))
    }

    /// Its own address, which is never an IPv4 address in the form of IPv6, and its port.
    pub fn local(&self) -> SocketAddr {
        self.name(LOCAL, LOCAL_PORT)
    }

    /// Likewise for its peer, if it has one.
    pub fn peer(&self) -> Option<SocketAddr> {
        Some(self.name(PEER, PEER_PORT)).filter(|it| it.port() != 0)
    }

    /// The port ID of a routing socket, which is 0 if it is not bound.
    pub fn port_id(&self) -> u32 {
        self.get(PORT_ID)
    }

    /// Whether both it and its peer have a loopback address.
    pub fn is_on_loopback(&self) -> bool {
        self.local().ip().is_loopback() && self.peer().is_some_and(|it| it.ip().is_loopback())
    }

    /// Whether its addresses show that its peer is in the same network namespace.
    pub fn has_near_peer(&self) -> bool {
        let own = self.local().ip();
        let is_near = |peer: IpAddr| peer.is_loopback() || own.is_loopback() || peer == own;
        self.peer().is_some_and(|it| is_near(it.ip()))
    }

    /// Whether it is a TCP connection with such a peer. The namespace of a job's own address
    /// contains only the job.
    pub(crate) fn is_inner_connection(&self) -> bool {
        matches!(self.role(), Role::Connecting | Role::Connection | Role::Ended)
            && self.has_near_peer()
    }

    /// Whether it is such a connection, or a listener that has yet to accept one.
    pub(crate) fn has_inner_connection(&self) -> bool {
        match self.role() {
            Role::Listener => {
                !self.pending().all(|it| it.is_ok_and(|it| !it.socket.is_inner_connection()))
            }
            _ => self.is_inner_connection(),
        }
    }

    /// Like [`Self::reset`], but keeps what [`Self::has_inner_connection`] finds.
    pub(crate) fn reset_outer_connections(&mut self) -> Result<(), TryReserveError> {
        if self.is_inner_connection() {
            return Ok(());
        }
        let (mut kept, mut start) = (Vec::<u8>::new(), 0);
        for pending in self.pending().take_while(|_| self.role() == Role::Listener) {
            let socket = pending?.socket;
            let end = start + PENDING_LEN + socket.unread.len();
            if socket.is_inner_connection() {
                kept.try_reserve(end - start)?;
                kept.extend_from_slice(self.unread.get(start..end).unwrap_or_default());
            }
            start = end;
        }
        self.reset();
        self.unread = kept.into();
        Ok(())
    }

    /// Whether it has been bound to an address that another node would lack.
    pub fn is_bound_to_node(&self) -> bool {
        self.get(LOCKS) & BINDADDR_LOCK != 0 && is_of_node(self.local().ip())
    }

    /// Its state on a node that has `replace(address)` in place of each address that it has used
    /// within the old home.
    pub fn state_on_node(
        &self,
        replace: impl Fn(IpAddr) -> IpAddr,
    ) -> Result<Bytes, TryReserveError> {
        let mut moved = Self { state: self.state.try_clone()?, ..Self::default() };
        let (role, own) = (self.role(), self.local().ip());
        let peer = self.peer().map(|it| it.ip()).filter(|peer| match role {
            Role::Connecting | Role::Connection => true,
            // That may be the end of a connection that has yet to be accepted.
            Role::Datagram | Role::Ended => *peer == own || peer.is_loopback(),
            _ => false,
        });
        let own = Some(own).filter(|_| role != Role::Routing);
        for (field, address) in [(LOCAL, own), (PEER, peer)] {
            if let Some(address) = address.filter(|it| !it.is_unspecified()) {
                moved.set_address(field, replace(address));
            }
        }
        moved.forget_chosen_address();
        Ok(moved.state)
    }

    fn set_address(&mut self, field: Range<usize>, address: IpAddr) {
        let is_six = self.get(FAMILY) == AF_INET6;
        let bytes = self.state.as_mut_slice().get_mut(field).unwrap_or_default();
        let mut write = |new: &[u8]| bytes.iter_mut().zip(new).for_each(|(it, new)| *it = *new);
        match address {
            IpAddr::V4(address) if is_six => write(&address.to_ipv6_mapped().octets()),
            IpAddr::V4(address) => write(&address.octets()),
            IpAddr::V6(address) => write(&address.octets()),
        }
    }

    /// Clears the address that a connect has chosen for a UDP socket, and will choose again.
    fn forget_chosen_address(&mut self) {
        if self.role() == Role::Datagram && self.get(LOCKS) & BINDADDR_LOCK == 0 {
            self.state.as_mut_slice().get_mut(LOCAL).unwrap_or_default().fill(0);
        }
    }

    /// Whether it and `other` have a port in common, on some address.
    pub fn shares_port_with(&self, other: &Self) -> bool {
        self.get(PROTOCOL) == other.get(PROTOCOL)
            && (self.covers(other.local()) || other.covers(self.local()))
    }

    /// Whether its address and port take in what is sent to `name`.
    pub fn covers(&self, name: SocketAddr) -> bool {
        let own = self.local();
        let is_wildcard = own.ip().is_unspecified() && (own.is_ipv6() || name.is_ipv4());
        own.port() == name.port() && (is_wildcard || own.ip() == name.ip())
    }

    /// Whether it has received all that its peer will ever send.
    pub fn has_fin(&self) -> bool {
        self.get(HAS_FIN) != 0
    }

    /// Whether it is known to have connected, and not to have been accepted.
    pub(crate) fn is_client(&self) -> bool {
        self.get(LOCKS) & (BINDPORT_LOCK | CONNECT_BIND) != 0
    }

    fn copy_field(&mut self, field: Range<usize>, from: &Self, theirs: Range<usize>) {
        let bytes = self.state.as_mut_slice().get_mut(field).unwrap_or_default();
        let new = from.state.get(theirs).unwrap_or_default();
        bytes.iter_mut().zip(new).for_each(|(byte, new)| *byte = *new);
    }

    /// The sequence number after the last byte that it has received.
    fn receive_end(&self) -> u32 {
        self.get(RECEIVE_SEQ).wrapping_add(self.unread.len().try_into().unwrap_or(0))
    }

    /// A peer for it that has nothing to send, and has yet to receive all unacknowledged data.
    pub fn opposite(&self) -> Result<Self, TryReserveError> {
        let mut peer = Self { state: Bytes::copy_of(&[0; STATE_LEN])?, ..Self::default() };
        for (own, other) in [(LOCAL, PEER), (LOCAL_PORT, PEER_PORT)] {
            peer.copy_field(own.clone(), self, other.clone());
            peer.copy_field(other, self, own);
        }
        for field in [FAMILY, PROTOCOL, USER, GROUP, SEND_BUFFER, RECEIVE_BUFFER] {
            peer.copy_field(field.clone(), self, field);
        }
        peer.set(STATE, TCP_ESTABLISHED);
        peer.set(SOCKET_STATE, SS_CONNECTED);
        peer.set(SEND_SEQ, self.receive_end());
        peer.set(RECEIVE_SEQ, self.get(SEND_SEQ));
        Ok(peer)
    }

    /// Marks it as shut down in both directions.
    pub(crate) fn shut_down(&mut self) {
        self.set(SHUTDOWN, BOTH_DIRECTIONS);
    }

    /// Removes the data that `peer` has received from [`Self::unsent`]. Returns `false` if the two
    /// queues leave a gap, because the peer was dumped before data arrived.
    pub(crate) fn drop_received(&mut self, peer: &Self) -> Result<bool, TryReserveError> {
        let received = peer.receive_end().wrapping_sub(self.get(SEND_SEQ));
        let rest = match received {
            // The FIN has a sequence number too.
            u32::MAX if peer.has_fin() && self.unsent.is_empty() => Some(&[][..]),
            _ => usize::try_from(received).ok().and_then(|len| self.unsent.get(len..)),
        };
        let Some(rest) = rest else { return Ok(false) };
        self.unsent = Bytes::copy_of(rest)?;
        self.set(IN_FLIGHT, 0);
        Ok(true)
    }

    /// Forgets the data that it has yet to send.
    pub(crate) fn drop_unsent(&mut self) {
        self.unsent = Bytes::default();
        self.set(IN_FLIGHT, 0);
    }

    /// Prepares a socket for a restore without its peer. A TCP connection becomes one that the peer
    /// has reset, which keeps its unread data. A UDP socket keeps sending to the same machine.
    pub fn isolate(&mut self) {
        if matches!(self.role(), Role::Connecting | Role::Connection) {
            self.set(STATE, TCP_CLOSE);
            self.set(ERROR, ECONNRESET);
            self.drop_unsent();
        }
        match self.role() {
            Role::Listener => self.unread = Bytes::default(),
            Role::Ended => self.set(LOCKS, self.get(LOCKS) & !(BINDADDR_LOCK | BINDPORT_LOCK)),
            _ => self.forget_chosen_address(),
        }
    }

    /// Has the module create it with the credentials of a process, and no further capabilities.
    pub fn drop_privileges(&mut self) {
        self.set(IS_CONFINED, 1);
    }

    /// Limits a socket of the node's network to what a user could set.
    pub(crate) fn limit(&mut self, buffer_max: u32, backlog_max: u32) {
        self.drop_privileges();
        self.set(SEND_BUFFER, self.get(SEND_BUFFER).min(buffer_max));
        self.set(RECEIVE_BUFFER, self.get(RECEIVE_BUFFER).min(buffer_max));
        if self.role() == Role::Listener {
            self.set(LIMIT, self.get(LIMIT).min(backlog_max));
        }
    }

    /// The connections of a listener, in the order of its queue.
    pub fn pending(&self) -> impl Iterator<Item = Result<Pending, TryReserveError>> + '_ {
        let mut rest = &self.unread[..];
        core::iter::from_fn(move || {
            let (head, after) = rest.split_first_chunk::<PENDING_LEN>()?;
            let (state, fields) = head.split_at_checked(STATE_LEN)?;
            let len = u32::from_le_bytes(*fields.first_chunk()?);
            let unread;
            (unread, rest) = after.split_at_checked(len.try_into().ok()?)?;
            Some(self.one_pending(state, unread, head.get(PENDING_IS_ACKED) != Some(&0)))
        })
    }

    fn one_pending(
        &self,
        state: &[u8],
        unread: &[u8],
        is_acked: bool,
    ) -> Result<Pending, TryReserveError> {
        let (state, unread) = (Bytes::copy_of(state)?, Bytes::copy_of(unread)?);
        let mut socket = Self { state, unread, ..Self::default() };
        let is_half_open = socket.get(STATE) == TCP_NEW_SYN_RECV;
        if is_half_open {
            for field in [FAMILY, PROTOCOL, LOCAL_PORT] {
                socket.copy_field(field.clone(), self, field);
            }
            socket.set(STATE, TCP_ESTABLISHED);
            socket.set(SOCKET_STATE, SS_CONNECTED);
            socket.set(HAS_WINDOW_CLAMP, 0);
        }
        Ok(Pending { socket, is_connected: !is_half_open || is_acked })
    }
}
