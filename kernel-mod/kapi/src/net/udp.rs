//! Kernel UDP sockets in the initial network namespace.

use core::{
    marker::PhantomData,
    net::{Ipv4Addr, SocketAddrV4},
    num::NonZeroU32,
    ptr::NonNull,
};

use rust_alloc::{sync::Arc, vec::Vec};

use crate::{
    errno::{Errno, Result},
    global::Global,
    module::Unloading,
    raw,
    wait::WaitQueue,
};

/// The maximum number of slices for [`UdpSocket::send`].
pub const PARTS_MAX: usize = 8;
/// The maximum number of slices for a send that uses a [`Scratch`].
pub const GATHERED_MAX: usize = 256;

/// A bound socket. Sending and receiving never wait for the network or for memory.
///
/// # Invariants
/// `raw` is a live socket that this value owns, and that wakes `_readable`.
pub struct UdpSocket {
    raw: NonNull<raw::kpi_udp>,
    _readable: Arc<WaitQueue>,
    port: u16,
}

// SAFETY: the kernel locks its sockets itself.
unsafe impl Send for UdpSocket {}
// SAFETY: as above.
unsafe impl Sync for UdpSocket {}

fn address(addr_be: u32, port: u16) -> SocketAddrV4 {
    SocketAddrV4::new(u32::from_be(addr_be).into(), port)
}

fn address_be(address: Ipv4Addr) -> u32 {
    u32::from(address).to_be()
}

impl UdpSocket {
    /// Binds a socket to `local`, and restricts it to the interface `device` if one is given.
    /// `readable` is woken when a datagram arrives.
    pub fn bind(
        local: SocketAddrV4,
        device: Option<NonZeroU32>,
        readable: Arc<WaitQueue>,
    ) -> Result<Self> {
        let ifindex = i32::try_from(device.map_or(0, NonZeroU32::get));
        let ifindex = ifindex.map_err(|_| Errno::EINVAL)?;
        let mut raw = core::ptr::null_mut();
        let addr = address_be(*local.ip());
        // SAFETY: the queue outlives the socket, because `Self` keeps a reference to it.
        let rc = unsafe {
            raw::kpi_udp_open(addr, local.port(), ifindex, readable.as_raw(), &raw mut raw)
        };
        Errno::check(rc)?;
        let raw = NonNull::new(raw).ok_or(Errno::EIO)?;
        Ok(Self { raw, _readable: readable, port: local.port() })
    }

    /// Binds the socket to another address with the same port. Sends fail unless that is local.
    pub fn set_address(&self, ip: Ipv4Addr) {
        // SAFETY: the socket is live.
        unsafe { raw::kpi_udp_set_address(self.raw.as_ptr(), address_be(ip)) }
    }

    /// Sets the DSCP and the socket priority, so that packets can overtake bulk traffic.
    pub fn mark_urgent(&self) {
        // SAFETY: the socket is live.
        unsafe { raw::kpi_udp_mark_urgent(self.raw.as_ptr()) }
    }

    /// Whether binding this port currently requires `CAP_NET_BIND_SERVICE`.
    pub fn has_privileged_port(&self) -> bool {
        // SAFETY: the function has no preconditions.
        unsafe { raw::kpi_port_is_privileged(self.port()) }
    }

    /// Sets whether sends may use the emergency memory reserves. Initially they may.
    pub fn use_reserves(&self, on: bool) {
        // SAFETY: the socket is live.
        unsafe { raw::kpi_udp_use_reserves(self.raw.as_ptr(), on) }
    }

    /// Enables or disables the [`RxHook`] for this socket. Disabling waits for running calls.
    pub fn enable_rx_hook(&self, on: bool) -> Result {
        // SAFETY: the socket is live.
        Errno::check(unsafe { raw::kpi_udp_enable_rx_hook(self.raw.as_ptr(), on) }).map(drop)
    }

    /// The local port.
    pub fn port(&self) -> u16 {
        self.port
    }

    /// Whether a datagram is queued. Never sleeps, so a wait condition may call it.
    pub fn readable(&self) -> bool {
        // SAFETY: the socket is live.
        unsafe { raw::kpi_udp_readable(self.raw.as_ptr()) }
    }

    /// Sends one datagram out of `parts` (at most [`PARTS_MAX`]); `EAGAIN` if there is no room.
    pub fn send(&self, to: SocketAddrV4, parts: &[&[u8]]) -> Result {
        let mut iov = [EMPTY_IOVEC; PARTS_MAX];
        let iov = iov.get_mut(..parts.len()).ok_or(Errno::EINVAL)?;
        for (entry, part) in iov.iter_mut().zip(parts) {
            *entry = iovec(part);
        }
        self.send_iov(to, iov)
    }

    fn send_iov(&self, to: SocketAddrV4, iov: &[raw::kpi_iovec]) -> Result {
        let addr = address_be(*to.ip());
        // SAFETY: the socket is live; callers give parts that are readable for their length.
        let rc = unsafe {
            raw::kpi_udp_send(self.raw.as_ptr(), addr, to.port(), iov.as_ptr(), iov.len())
        };
        Errno::check(rc).map(drop)
    }

    /// Like [`UdpSocket::send`], but with up to [`GATHERED_MAX`] slices.
    pub fn send_gathered<'a>(
        &self,
        scratch: &mut Scratch,
        to: SocketAddrV4,
        parts: impl Iterator<Item = &'a [u8]>,
    ) -> Result {
        self.send_iov(to, scratch.gather(parts)?)
    }

    /// Sends up to [`GATHERED_MAX`] slices as datagrams of `segment_len` bytes, of which the last
    /// may be shorter. Fails if the route does not support segmentation offload, in which case the
    /// caller must send the datagrams separately.
    pub fn send_burst<'a>(
        &self,
        scratch: &mut Scratch,
        to: SocketAddrV4,
        parts: impl Iterator<Item = &'a [u8]>,
        segment_len: u16,
    ) -> Result {
        scratch.gather(parts)?;
        let addr = address_be(*to.ip());
        let iov = &scratch.iov;
        // SAFETY: the socket is live, `scratch` is borrowed exclusively, and each slice is
        // readable.
        let rc = unsafe {
            raw::kpi_udp_send_burst(
                self.raw.as_ptr(),
                scratch.raw.as_ptr(),
                addr,
                to.port(),
                iov.as_ptr(),
                iov.len(),
                segment_len,
            )
        };
        Errno::check(rc).map(drop)
    }

    /// Receives one datagram, or several from one sender that GRO has merged.
    pub fn recv(&self) -> Result<Received> {
        let mut info = raw::kpi_received::default();
        // SAFETY: the socket is live.
        Errno::check(unsafe { raw::kpi_udp_recv(self.raw.as_ptr(), &raw mut info) })?;
        let raw = NonNull::new(info.burst).ok_or(Errno::EIO)?;
        let segment_len = match info.segment_len {
            0 => info.len,
            segment_len => segment_len.into(),
        };
        let from = address(info.addr_be, info.port);
        Ok(Received { raw, len: info.len, segment_len, from })
    }

    /// The MTU of the route to `to`.
    pub fn route_mtu(&self, to: Ipv4Addr) -> Result<usize> {
        // SAFETY: the socket is live.
        let rc = unsafe { raw::kpi_udp_route_mtu(self.raw.as_ptr(), address_be(to)) };
        Errno::check_len(rc.into())
    }
}

const EMPTY_IOVEC: raw::kpi_iovec = raw::kpi_iovec { base: core::ptr::null(), len: 0 };

fn iovec(part: &[u8]) -> raw::kpi_iovec {
    raw::kpi_iovec { base: part.as_ptr().cast(), len: part.len() }
}

/// An skb with one or more datagrams from the same sender.
///
/// # Invariants
/// `raw` is a packet of `len` bytes that this value owns.
pub struct Received {
    raw: NonNull<raw::kpi_burst>,
    len: usize,
    segment_len: usize,
    from: SocketAddrV4,
}

impl Received {
    /// The source address.
    pub fn from(&self) -> SocketAddrV4 {
        self.from
    }

    /// The number of datagrams, which is at least one.
    pub fn count(&self) -> usize {
        self.len.div_ceil(self.segment_len.max(1)).max(1)
    }

    /// The datagram at `index`, truncated to the length of `bounce`. It is copied to `bounce` only
    /// if it is not contiguous in the skb.
    pub fn datagram<'a>(&'a self, index: usize, bounce: &'a mut [u8]) -> Option<&'a [u8]> {
        let start = index.checked_mul(self.segment_len).filter(|_| index < self.count())?;
        let len = self.len.checked_sub(start)?.min(self.segment_len).min(bounce.len());
        // SAFETY: the packet is live; `bounce` is writable for `len`. The call moves a cursor in
        // the skb, which cannot race, because this type is not `Sync`.
        let bytes =
            unsafe { raw::kpi_burst_bytes(self.raw.as_ptr(), start, bounce.as_mut_ptr(), len) };
        if bytes.is_null() {
            return None;
        }
        // SAFETY: `bytes` points to `len` bytes in the skb or in `bounce`. Both are borrowed for
        // `'a`, and the network stack no longer changes the skb.
        Some(unsafe { core::slice::from_raw_parts(bytes, len) })
    }
}

impl Drop for Received {
    fn drop(&mut self) {
        // SAFETY: we own the skb, and do not use it again.
        unsafe { raw::kpi_burst_free(self.raw.as_ptr()) }
    }
}

/// A datagram that the [`RxHook`] borrows.
///
/// # Invariants
/// `raw` is a packet of the kernel's that lives as long as `'a`.
pub struct Packet<'a> {
    raw: *const raw::kpi_packet,
    len: usize,
    from: SocketAddrV4,
    _packet: PhantomData<&'a raw::kpi_packet>,
}

impl Packet<'_> {
    /// The length of the UDP payload.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether the payload is empty.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// The source address.
    pub fn from(&self) -> SocketAddrV4 {
        self.from
    }

    /// Fills `out` from the payload at `offset`. If the payload is too short, it returns false and
    /// the contents of `out` are unspecified.
    pub fn copy(&self, offset: usize, out: &mut [u8]) -> bool {
        // SAFETY: the packet is live; `out` is writable for its length.
        unsafe { raw::kpi_packet_copy(self.raw, offset, out.as_mut_ptr(), out.len()) }
    }
}

/// Inspects each datagram in softirq context, and must not sleep. Returns true to consume it, or
/// false to queue it for [`UdpSocket::recv`].
pub type RxHook = fn(&Packet<'_>) -> bool;

static RX_HOOK: Global<RxHook> = Global::new();

/// Installs the hook, which all sockets share.
pub fn set_rx_hook(hook: RxHook) -> Result {
    RX_HOOK.set(hook).map(drop)
}

/// Removes the hook. It must already be disabled on every socket.
pub fn clear_rx_hook(token: &Unloading) {
    RX_HOOK.clear(token);
}

#[no_mangle]
extern "C" fn kapi_udp_packet(
    packet: *const raw::kpi_packet,
    len: usize,
    addr: u32,
    port: u16,
) -> bool {
    let Some(hook) = RX_HOOK.get() else { return false };
    hook(&Packet { raw: packet, len, from: address(addr, port), _packet: PhantomData })
}

/// Preallocated buffers for one scatter-gather send at a time.
///
/// # Invariants
/// This value owns `raw`. The pointers in `iov` are used only during the call that stored them.
pub struct Scratch {
    raw: NonNull<raw::kpi_udp_scratch>,
    iov: Vec<raw::kpi_iovec>,
}

// SAFETY: it is not tied to a task, and stale pointers in `iov` are never dereferenced.
unsafe impl Send for Scratch {}

impl Scratch {
    /// Allocates the buffers.
    pub fn new() -> Result<Self> {
        let mut iov = Vec::new();
        iov.try_reserve_exact(GATHERED_MAX)?;
        // SAFETY: the function has no preconditions.
        let raw = NonNull::new(unsafe { raw::kpi_udp_scratch_new() }).ok_or(Errno::ENOMEM)?;
        Ok(Self { raw, iov })
    }

    fn gather<'a>(&mut self, parts: impl Iterator<Item = &'a [u8]>) -> Result<&[raw::kpi_iovec]> {
        self.iov.clear();
        let mut fits = true;
        // Unlike a `for` loop, this compiles the callers' nested iterators into plain loops.
        parts.for_each(|part| {
            fits = self.iov.len() < GATHERED_MAX;
            if fits {
                self.iov.push(iovec(part));
            }
        });
        fits.then_some(self.iov.as_slice()).ok_or(Errno::EINVAL)
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        // SAFETY: we own `raw`, and do not use it again.
        unsafe { raw::kpi_udp_scratch_free(self.raw.as_ptr()) }
    }
}

impl Drop for UdpSocket {
    fn drop(&mut self) {
        // SAFETY: we own the socket. No callback runs after this returns.
        unsafe { raw::kpi_udp_close(self.raw.as_ptr()) }
    }
}
