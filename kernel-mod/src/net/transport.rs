//! The transport that all areas send with, and the node's two UDP sockets: one for the reliable
//! links, and one for the urgent datagrams of page faults.

use alloc::{boxed::Box, sync::Arc, vec::Vec};
use core::{
    fmt::{self, Display, Formatter},
    net::{Ipv4Addr, SocketAddrV4},
    num::NonZeroU32,
    sync::atomic::{AtomicBool, AtomicU64, Ordering},
    time::Duration,
};

use kapi::{
    alloc::{boxed, shared, vec_now, zeroed_vec},
    clock, lock_class,
    mm::stable_page::{self, StablePage},
    module::Unloading,
    net::{
        interface_filter::Guard,
        udp::{self, UdpSocket},
    },
    thread::{self, KThread},
    wait::Mode,
    Errno, Global, Mutex, Result, RtMutex, RtMutexGuard, SpinLock, WaitQueue,
};
use netproto::{
    limits::{MTU_PAYLOAD_MIN, SLOT_COUNT},
    page::Addresses,
    Class, Config, DownReason, Incarnation, Instant, Kind, Lane, PeerError, PeerInfo, PeerState,
    SendError, Slot,
};

pub(crate) use crate::net::{
    pages::{each_page, page_checksum, send_page_data},
    urgent::{open_inlet, send_answer, send_get, Answer, Content, Takers},
};
use crate::{
    base::stats,
    net::{
        burst::Burst,
        driver::{self, News},
        paths::Paths,
        receive::{self, SPARE_LEN},
        session::{self, Recipient},
        stock::{self, Stock},
    },
};

/// The node's end of all links. Messages may refer to pages of processes that run here no more.
pub(super) type Transport = netproto::Transport<StablePage>;

/// A piece of a message.
pub(crate) type Piece<'a> = netproto::Piece<'a, StablePage>;

/// Bytes of a node's name.
pub(crate) const NAME_LEN: usize = holon_uapi::base::NAME_LEN;

/// Why a session with a peer ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Why {
    /// Nothing was heard for too long.
    Silence,
    /// The peer had given it up.
    PeerReset,
    /// The peer said that it leaves.
    Left,
    /// The peer broke the protocol.
    Violation,
    /// The peer has a new incarnation.
    Restarted,
}

impl From<DownReason> for Why {
    fn from(reason: DownReason) -> Self {
        match reason {
            DownReason::Silence => Self::Silence,
            DownReason::PeerReset => Self::PeerReset,
            DownReason::Left => Self::Left,
            DownReason::Violation => Self::Violation,
        }
    }
}

/// The end of a session.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Down {
    /// Why it ended.
    pub(crate) why: Why,
    /// The incarnation that it was with.
    pub(crate) incarnation: Incarnation,
}

/// A peer as the driver and the page path see it.
#[derive(Clone, Copy)]
pub(crate) struct Line {
    /// Where it is.
    pub(crate) address: SocketAddrV4,
    /// Set while a session lasts.
    pub(crate) up: Option<Addresses>,
    /// The longest datagram that the way there takes, as far as is known.
    pub(crate) payload: u16,
}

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
const PRIVILEGED_END: u16 = 1024;

/// Whether a port and the next are root's alone.
fn is_privileged(port: u16) -> bool {
    (1..PRIVILEGED_END - 1).contains(&port)
}

/// Where a node sends what somebody waits for, and from where: the port after its own. Queues on
/// the way see another flow in it than in the rest, and so does the driver.
pub(super) fn urgent_of(address: SocketAddrV4) -> SocketAddrV4 {
    SocketAddrV4::new(*address.ip(), address.port().wrapping_add(1))
}

/// What the transport's lock guards.
pub(super) struct Inner {
    /// The large fields are boxed, because this value is copied on the stack while it is created.
    pub(super) transport: Box<Transport>,
    burst: Box<Burst>,
    pub(super) paths: Paths,
    names: Vec<[u8; NAME_LEN]>,
    /// A bit for each peer that was said to speak another version.
    pub(super) foreign: u64,
    left: bool,
}

/// The node's end of the network.
pub(crate) struct Net {
    pub(super) socket: UdpSocket,
    // For what somebody waits for.
    pub(super) urgent: UdpSocket,
    // Woken when a datagram comes, and by `poke`.
    pub(super) wake: Arc<WaitQueue>,
    // Programs take it in their page faults, and heartbeats need it: so it lends its holder the
    // priority of `holon-net`. Who holds it must not wait for anything.
    pub(super) inner: Box<RtMutex<Inner>>,
    pub(super) news: News,
    // By slot.
    lines: SpinLock<Vec<Option<Line>>>,
    own: Config,
    pub(super) wire: Wire,
    // When `holon-net` will next look at the transport by itself, in ns.
    pub(super) deadline_ns: AtomicU64,
    pub(super) poked: AtomicBool,
    // It is about to look at all, at the time too. Cleared with the lock held.
    pub(super) in_turn: AtomicBool,
    // Woken whenever a queue has room again or a session ended; for `send_waiting`.
    pub(super) room: WaitQueue,
    pub(super) stock: Stock,
    // In the order in which they are to stop.
    threads: Mutex<[Option<KThread>; 3]>,
    // After the sockets: while they are there, the interface is up.
    _guard: Option<Guard>,
}

static NET: Global<Net> = Global::new();

/// The network, once it is configured.
pub(super) fn get() -> Option<&'static Net> {
    NET.get()
}

/// The time for the transport.
pub(crate) fn now() -> Instant {
    Instant::from_ns(clock::now_ns())
}

/// The transport under its lock. Apart from [`start`], so that neither needs much of the stack.
#[inline(never)]
fn make_inner(own: Config) -> Result<Box<RtMutex<Inner>>> {
    let transport = boxed(Transport::new(own).map_err(|_| Errno::EINVAL)?)?;
    let names = by_slot([0; NAME_LEN])?;
    let paths = by_slot(0)?;
    let burst = boxed(Burst::new()?)?;
    let inner = Inner { transport, burst, paths, names, foreign: 0, left: false };
    boxed(RtMutex::new(lock_class!(c"holon-transport"), inner)?)
}

/// Begins to talk: once in the module's life. Without a longest datagram, the routes say it.
#[inline(never)]
pub(crate) fn start(mut own: Config, wire: Wire, name: [u8; NAME_LEN]) -> Result {
    if NET.get().is_some() {
        return Err(Errno::EEXIST);
    }
    if !is_privileged(wire.local.port()) {
        return Err(Errno::EINVAL);
    }
    own.allocate = vec_now;
    let wake = shared(WaitQueue::new()?)?;
    let spare = zeroed_vec(SPARE_LEN)?;
    let net = NET.set(Net {
        inner: make_inner(own)?,
        socket: UdpSocket::bind(wire.local, wire.device, wake.clone())?,
        urgent: UdpSocket::bind(urgent_of(wire.local), wire.device, wake.clone())?,
        wake,
        news: News::new()?,
        lines: SpinLock::new(lock_class!(c"holon-lines"), by_slot(None)?)?,
        own,
        wire,
        deadline_ns: AtomicU64::new(0),
        poked: AtomicBool::new(false),
        in_turn: AtomicBool::new(false),
        room: WaitQueue::new()?,
        stock: Stock::new()?,
        threads: Mutex::new(lock_class!(c"holon-driver"), [None, None, None])?,
        _guard: wire.device.map(Guard::new).transpose()?,
    })?;
    if !net.urgent.is_roots() && wire.device.is_none() {
        log::warn!(
            "any local user can impersonate this node while holon.ko is not loaded: set \
             net.ipv4.ip_unprivileged_port_start to {PRIVILEGED_END}, or use WireGuard"
        );
    }
    net.urgent.mark_urgent();
    net.urgent.offer_to_inlet(true)?;
    start_threads(net, spare)?;
    let text = name.split(|byte| *byte == 0).next().unwrap_or_default();
    let text = core::str::from_utf8(text).unwrap_or("?");
    log::info!("node {text} in slot {}, {wire}, timescale {}", own.slot, own.timescale);
    Ok(())
}

/// Apart from [`start`], which needs much of the stack.
#[inline(never)]
fn start_threads(net: &'static Net, spare: Vec<u8>) -> Result {
    let stock = stock::start(net)?;
    let driver = KThread::spawn(c"holon-driver", move || driver::run(net))?;
    let receiver = KThread::spawn(c"holon-net", move || receive::run(net, spare))?;
    // Heartbeats and other nodes' faults must not wait for this node's own work.
    [&driver, &receiver].into_iter().for_each(KThread::make_urgent);
    *net.threads.lock() = [Some(receiver), Some(driver), Some(stock)];
    Ok(())
}

/// A value for each slot.
pub(crate) fn by_slot<T: Copy>(value: T) -> Result<Vec<T>> {
    let mut list = Vec::new();
    list.try_reserve_exact(usize::from(SLOT_COUNT))?;
    list.resize(usize::from(SLOT_COUNT), value);
    Ok(list)
}

/// Says goodbye to all peers. Nothing is sent after it.
pub(crate) fn leave() {
    let Some(net) = NET.get() else { return };
    let mut inner = net.inner.lock();
    if !inner.left {
        inner.left = true;
        inner.transport.shutdown(now());
        net.transmit(inner);
    }
}

/// Leaves and ends all threads. Messages and events stop.
pub(crate) fn stop() {
    let Some(net) = NET.get() else { return };
    leave();
    // Switching it off can't fail.
    let _ = net.urgent.offer_to_inlet(false);
    let threads = core::mem::take(&mut *net.threads.lock());
    drop(threads);
}

/// Closes the socket.
pub(crate) fn clear(token: &Unloading) {
    NET.clear(token);
    let left = stable_page::count().load(Ordering::Relaxed);
    if left != 0 {
        log::error!("{left} process pages are still referenced by messages at unload");
    }
    udp::clear_inlet(token);
}

/// Makes a node known: it will be talked to from now on.
pub(crate) fn add_peer(slot: Slot, ip: Ipv4Addr, port: u16, name: [u8; NAME_LEN]) -> Result {
    let net = NET.get().ok_or(Errno::ENOTCONN)?;
    let port = if port == 0 { net.socket.port() } else { port };
    if !is_privileged(port) {
        return Err(Errno::EINVAL);
    }
    let address = SocketAddrV4::new(ip, port);
    if ip.is_unspecified() || ip.is_broadcast() || ip.is_multicast() {
        return Err(Errno::EINVAL);
    }
    let mut inner = net.inner.lock();
    inner.transport.add_peer(now(), slot).map_err(|error| match error {
        PeerError::OwnSlot => Errno::EINVAL,
        PeerError::Exists => Errno::EEXIST,
        PeerError::Unknown => Errno::ENOENT,
        PeerError::MtuPayload => Errno::EMSGSIZE,
        PeerError::NoMemory => Errno::ENOMEM,
    })?;
    inner.names[slot.index()] = name;
    net.lines.lock()[slot.index()] = Some(Line { address, up: None, payload: MTU_PAYLOAD_MIN });
    net.look_at_path(&mut inner, slot, ip);
    net.transmit(inner);
    Ok(())
}

/// Ends the session with a peer; the next one begins by itself.
pub(crate) fn end_session(slot: Slot) {
    let Some(net) = NET.get() else { return };
    let mut inner = net.inner.lock();
    // One that is not known has no session.
    let _ = inner.transport.give_up(now(), slot);
    net.transmit(inner);
    net.poke();
}

/// What is known of a peer, and its name.
pub(crate) fn peer(slot: Slot) -> Option<(Line, PeerInfo, [u8; NAME_LEN])> {
    let net = NET.get()?;
    let inner = net.inner.lock();
    let info = inner.transport.peer(slot)?;
    Some((net.line(slot)?, info, inner.names[slot.index()]))
}

/// Own slot, once configured.
pub(crate) fn own_slot() -> Option<Slot> {
    NET.get().map(|net| net.own.slot)
}

/// Where this node is reached, once configured.
pub(crate) fn wire() -> Option<Wire> {
    NET.get().map(|net| net.wire)
}

/// What all timeouts are multiplied by; 1 before it is configured.
pub(crate) fn timescale() -> u32 {
    NET.get().map_or(1, |net| net.own.timescale)
}

/// Whether there is a session with a peer. From any context.
pub(crate) fn is_up(slot: Slot) -> bool {
    incarnation_of(slot).is_some()
}

/// The incarnation of a peer that is up. From any context.
pub(crate) fn incarnation_of(slot: Slot) -> Option<Incarnation> {
    let up = NET.get()?.line(slot)?.up?;
    Some(up.destination_incarnation)
}

/// Queues a reliable message and sends what may be sent at once. May sleep for the transport's
/// lock, never for the peer: `Busy` if the queue is full. It arrives in order with all others of
/// its class.
pub(crate) fn send(
    slot: Slot,
    class: Class,
    kind: Kind,
    parts: &[&[u8]],
) -> core::result::Result<(), SendError> {
    send_in(slot, (class, Lane::Strict), kind, parts)
}

/// As [`send`], in the order that the lane says.
pub(crate) fn send_in(
    to: impl Into<Recipient>,
    order: (Class, Lane),
    kind: Kind,
    parts: &[&[u8]],
) -> core::result::Result<(), SendError> {
    let net = NET.get().ok_or(SendError::UnknownPeer)?;
    let to = to.into();
    let mut inner = net.inner.lock();
    // The transport accepts nothing for the next session until the driver has handled the end of
    // this one, so the check is exact under the lock.
    if to.has_ended() {
        return Err(SendError::Down);
    }
    inner.transport.send_in(now(), to.slot(), order, kind, parts)?;
    net.transmit(inner);
    Ok(())
}

/// As [`send`], but only to this incarnation of the peer: `Down` if another one is up.
pub(crate) fn send_to(
    slot: Slot,
    incarnation: Incarnation,
    class: Class,
    kind: Kind,
    parts: &[&[u8]],
) -> core::result::Result<(), SendError> {
    let net = NET.get().ok_or(SendError::UnknownPeer)?;
    let mut inner = net.inner.lock();
    let info = inner.transport.peer(slot).ok_or(SendError::UnknownPeer)?;
    if info.state != PeerState::Up || info.incarnation != Some(incarnation) {
        return Err(SendError::Down);
    }
    inner.transport.send(now(), slot, class, kind, parts)?;
    net.transmit(inner);
    Ok(())
}

/// As [`send`], but waits while the queue is full, at most for `timeout` (it is multiplied by the
/// time scale) and until a fatal signal. For long streams, on a worker of one's own.
pub(crate) fn send_waiting(
    slot: Slot,
    class: Class,
    kind: Kind,
    parts: &[&[u8]],
    timeout: Duration,
) -> core::result::Result<(), SendError> {
    send_in_waiting(slot, (class, Lane::Strict), kind, parts, timeout)
}

/// As [`send_waiting`], in the order that the lane says.
pub(crate) fn send_in_waiting(
    to: impl Into<Recipient>,
    order: (Class, Lane),
    kind: Kind,
    parts: &[&[u8]],
    timeout: Duration,
) -> core::result::Result<(), SendError> {
    let net = NET.get().ok_or(SendError::UnknownPeer)?;
    let to = to.into();
    let end = clock::now_ns() + timeout.as_nanos() as u64 * u64::from(net.own.timescale);
    loop {
        let generation = driver::room_generation();
        let result = send_in(to, order, kind, parts);
        let left = end.saturating_sub(clock::now_ns());
        if result != Err(SendError::Busy) || left == 0 || thread::fatal_signal_pending() {
            return result;
        }
        let moved = || driver::room_generation() != generation;
        // Whatever ended the wait, the loop looks again.
        let _ = net.room.wait(Mode::Killable, Some(Duration::from_nanos(left)), moved);
    }
}

/// How long one turn of waiting for room lasts, times the time scale.
const ROOM_WAIT: Duration = Duration::from_secs(1);
/// After so many turns a peer that is up but takes nothing loses its session: others wait behind.
const ROOM_TURNS_MAX: u32 = 30;
/// A turn of waiting for memory, and one of a task that is being killed.
const MOMENT: Duration = Duration::from_millis(20);

/// Sends what the peer can't do without: it is queued, or the session ends. Only a task that is
/// being killed gives up, after some moments.
pub(crate) fn send_surely(
    to: impl Into<Recipient>,
    order: (Class, Lane),
    kind: Kind,
    parts: &[&[u8]],
) -> core::result::Result<(), SendError> {
    let net = NET.get().ok_or(SendError::UnknownPeer)?;
    let to = to.into();
    let end = clock::now_ns() + (ROOM_WAIT * ROOM_TURNS_MAX * timescale()).as_nanos() as u64;
    let mut turns = 0;
    while clock::now_ns() < end {
        let result = send_in_waiting(to, order, kind, parts, ROOM_WAIT);
        turns += u32::from(thread::fatal_signal_pending());
        if turns == ROOM_TURNS_MAX || !matches!(result, Err(SendError::Busy | SendError::NoMemory))
        {
            return result;
        }
        // Nothing but the time ends it.
        let _ = net.room.wait(Mode::Idle, Some(MOMENT), || false);
    }
    if to.has_ended() {
        return Err(SendError::Down);
    }
    log::error!("cannot send to the node in slot {}: closing the session", to.slot());
    end_session(to.slot());
    Err(SendError::Down)
}

/// Gives back a message's payload, so that the next one needs no memory. Optional: what is kept is
/// made good, but later.
pub(crate) fn recycle(payload: Vec<u8>) {
    if let Some(net) = NET.get() {
        net.inner.lock().transport.recycle(payload);
    }
}

impl Net {
    /// The peer in a slot. From any context.
    pub(super) fn line(&self, slot: Slot) -> Option<Line> {
        self.lines.lock()[slot.index()]
    }

    /// Notes how long a datagram to a peer may be.
    pub(super) fn set_payload(&self, slot: Slot, payload: u16) {
        if let Some(line) = &mut self.lines.lock()[slot.index()] {
            line.payload = payload;
        }
    }

    /// Notes whether there is a session.
    pub(super) fn set_up(&self, slot: Slot, incarnation: Option<Incarnation>) {
        session::change(slot, incarnation.is_some());
        let up = incarnation.map(|destination_incarnation| Addresses {
            source: self.own.slot,
            source_incarnation: self.own.incarnation,
            destination: slot,
            destination_incarnation,
        });
        if let Some(line) = &mut self.lines.lock()[slot.index()] {
            line.up = up;
        }
    }

    /// Sends all that the transport wants sent, and sees to it that `holon-net` wakes in time. It
    /// goes before all ordinary tasks, so it is woken when the lock is free: it would wait for it.
    pub(super) fn transmit(&self, mut inner: RtMutexGuard<'_, Inner>) {
        self.drain(&mut inner);
        let wanted = inner.transport.poll_timeout().map_or(u64::MAX, Instant::as_ns);
        let is_late = wanted < self.deadline_ns.load(Ordering::Acquire);
        let is_alone = !self.in_turn.load(Ordering::Acquire);
        drop(inner);
        if is_alone && is_late {
            self.poke();
        }
    }

    /// Sends all that the transport wants sent.
    pub(super) fn drain(&self, inner: &mut Inner) {
        let Inner { transport, burst, .. } = inner;
        burst.drain(self, transport);
    }

    /// The socket for datagrams that somebody waits for, or for the others, and where they go.
    pub(super) fn way(&self, is_urgent: bool, to: SocketAddrV4) -> (&UdpSocket, SocketAddrV4) {
        if is_urgent {
            (&self.urgent, urgent_of(to))
        } else {
            (&self.socket, to)
        }
    }

    /// Sends one datagram; one that the socket does not take is as good as lost on the way.
    pub(super) fn send_datagram(&self, is_urgent: bool, to: SocketAddrV4, parts: &[&[u8]]) {
        let (socket, to) = self.way(is_urgent, to);
        if socket.send(to, parts).is_err() {
            stats::TX_FAILED.add(1);
        }
    }

    /// Makes `holon-net` look at the transport.
    pub(super) fn poke(&self) {
        if !self.poked.swap(true, Ordering::AcqRel) {
            self.wake.wake_all();
        }
    }
}
