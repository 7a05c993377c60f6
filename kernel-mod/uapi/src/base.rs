//! Ioctls 0x00 to 0x1f: the node's configuration, its peers, and messages between daemons.

use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout};

use crate::number::{io, ior, iow, iowr};

/// The version of this interface. A daemon must refuse to run with a different one.
pub const ABI: u32 = 14;
/// The size of a node's name, which is padded with zeros.
pub const NAME_LEN: usize = 64;
/// The maximum length of a message between daemons.
pub const MESSAGE_LEN_MAX: usize = 64 * 1024;
/// The maximum number of subsystems in a [`Quiesce`].
pub const HELD_COUNT_MAX: usize = 8;

/// Fills a [`Version`].
pub const VERSION: u32 = ior::<Version>(0x00);
/// Takes a [`Config`] and starts the transport. Allowed once per load of the module.
pub const CONFIG: u32 = iow::<Config>(0x01);
/// Takes a [`PeerAdd`].
pub const PEER_ADD: u32 = iow::<PeerAdd>(0x02);
/// Takes and fills a [`List`] of [`Peer`].
pub const PEER_LIST: u32 = iowr::<List>(0x03);
/// Takes a [`Send`]: a message for the daemon of another node.
pub const SEND: u32 = iow::<Send>(0x04);
/// Fills a [`Quiesce`], and fails with `EBUSY` if the module is in use.
pub const QUIESCE: u32 = ior::<Quiesce>(0x05);
/// Takes and fills a [`List`] of [`Counter`].
pub const STATS: u32 = iowr::<List>(0x06);
/// Makes this open file the only receiver of events. Closing it counts as the daemon's exit.
pub const ATTACH_DAEMON: u32 = io(0x07);
/// Takes the slot of a peer, ends its session and forgets it. Fails with `ENOENT` if there is none.
pub const PEER_REMOVE: u32 = iow::<u32>(0x08);
/// Takes and fills a [`Lease`]. Fails with `ENOTCONN` before [`CONFIG`].
pub const LEASE: u32 = iowr::<Lease>(0x09);
/// Takes a [`JobFence`]. Fails with `ENOTCONN` before [`CONFIG`].
pub const JOB_FENCE: u32 = iow::<JobFence>(0x0a);
/// Takes an [`Evict`].
pub const EVICT: u32 = iow::<Evict>(0x0b);
/// Takes an [`Address`]. Fails with `EINVAL` in a tunnel, whose addresses never change.
pub const SET_ADDRESS: u32 = iow::<Address>(0x0c);

/// A measurement of the transport; only in modules built with the self-tests.
#[derive(Debug, Clone, Copy, FromBytes, IntoBytes, Immutable, KnownLayout)]
#[repr(C)]
pub struct NetTest {
    /// `NET_*`.
    pub op: u64,
    /// The arguments and results, which depend on `op`.
    pub arg: [u64; 6],
}

/// Takes and fills a [`NetTest`].
pub const NET_TEST: u32 = iowr::<NetTest>(0x1f);

/// Sends `arg[1]` messages of `arg[2]` bytes to slot `arg[0]`, and waits for their delivery.
/// Returns the elapsed nanoseconds in `arg[3]`.
pub const NET_THROUGHPUT: u64 = 1;
/// Sends `arg[1]` requests of `arg[2]` bytes to slot `arg[0]`, each for a reply of `arg[3]` bytes.
/// Returns the median and 99th percentile of the round trips in `arg[4..6]`, in nanoseconds.
pub const NET_LATENCY: u64 = 2;

/// The module's versions and incarnation.
#[derive(Debug, Clone, Copy, FromBytes, IntoBytes, Immutable, KnownLayout)]
#[repr(C)]
pub struct Version {
    /// [`ABI`].
    pub abi: u32,
    /// The cluster version, which peers compare.
    pub module_version: u32,
    /// Feature bits.
    pub features: u64,
    /// Random, new at each load.
    pub incarnation: [u8; 16],
}

/// The settings of this node's transport.
#[derive(Debug, Clone, Copy, FromBytes, IntoBytes, Immutable, KnownLayout)]
#[repr(C)]
pub struct Config {
    /// This node's slot, 0 to 63.
    pub slot: u32,
    /// Multiplies all timeouts; 1 on real hardware.
    pub timescale: u32,
    /// The UDP port. The next port is used for urgent datagrams.
    pub port: u16,
    /// An upper limit on the datagram size, or 0 to follow the route's MTU.
    pub mtu_payload: u16,
    /// Zero.
    pub flags: u32,
    /// Address to bind, in network order; zero for all.
    pub ipv4: [u8; 4],
    /// The index of the interface to bind to, or 0 for any.
    pub ifindex: u32,
    /// This node's name.
    pub name: [u8; NAME_LEN],
}

/// A peer to connect to.
#[derive(Debug, Clone, Copy, FromBytes, IntoBytes, Immutable, KnownLayout)]
#[repr(C)]
pub struct PeerAdd {
    /// Its slot.
    pub slot: u32,
    /// Its address, in network order.
    pub ipv4: [u8; 4],
    /// Its port; 0 for the same as ours.
    pub port: u16,
    /// Zero.
    pub reserved: u16,
    /// Zero.
    pub flags: u32,
    /// Its name.
    pub name: [u8; NAME_LEN],
}

/// An output array in user memory.
#[derive(Debug, Clone, Copy, FromBytes, IntoBytes, Immutable, KnownLayout)]
#[repr(C)]
pub struct List {
    /// The array's address.
    pub ptr: u64,
    /// On entry, the capacity. On return, the number of entries available, which may exceed it.
    pub count: u32,
    /// Zero.
    pub flags: u32,
}

/// No session has been established yet.
pub const PEER_CONNECTING: u32 = 0;
/// A session is established.
pub const PEER_UP: u32 = 1;
/// The session has ended, and the link is reconnecting.
pub const PEER_DOWN: u32 = 2;

/// The status of a peer.
#[derive(Debug, Clone, Copy, FromBytes, IntoBytes, Immutable, KnownLayout)]
#[repr(C)]
pub struct Peer {
    /// Its slot.
    pub slot: u32,
    /// `PEER_*`.
    pub state: u32,
    /// Its address, in network order.
    pub ipv4: [u8; 4],
    /// Its port.
    pub port: u16,
    /// Zero.
    pub reserved: u16,
    /// Its incarnation in the present or last session, else zero.
    pub incarnation: [u8; 16],
    /// Its module's version, from the same session.
    pub module_version: u32,
    /// Zero.
    pub reserved2: u32,
    /// Its feature bits, from the same session.
    pub features: u64,
    /// The smoothed round-trip time, or 0 if it is unknown.
    pub rtt_us: u64,
    /// The time since its last datagram, or `u64::MAX` if there was none.
    pub silence_ms: u64,
    /// Bytes queued or in flight to it: fault, control, bulk.
    pub queued_bytes: [u64; 3],
    /// Its name.
    pub name: [u8; NAME_LEN],
}

/// A message for another node's daemon.
#[derive(Debug, Clone, Copy, FromBytes, IntoBytes, Immutable, KnownLayout)]
#[repr(C)]
pub struct Send {
    /// The destination.
    pub slot: u32,
    /// The payload's length, at most [`MESSAGE_LEN_MAX`].
    pub len: u32,
    /// The payload's address.
    pub ptr: u64,
    /// Any of [`SEND_CONTROL`] and [`SEND_FROZEN`].
    pub flags: u32,
    /// Zero.
    pub reserved: u32,
}

/// The message overtakes bulk data, including the messages without this flag.
pub const SEND_CONTROL: u32 = 1;
/// The message begins a request for which a frozen job waits. This affects only the counters.
pub const SEND_FROZEN: u32 = 2;

/// The maximum number of sets in a [`Lease`].
pub const VOTER_SETS_MAX: usize = 8;

/// Nodes of which a majority may restart this node's jobs.
#[derive(Debug, Clone, Copy, FromBytes, IntoBytes, Immutable, KnownLayout)]
#[repr(C)]
pub struct VoterSet {
    /// A bit for the slot of each voter.
    pub slots: u64,
    /// The number of voters, including those without a slot; 1 to 64.
    pub size: u32,
    /// Zero.
    pub reserved: u32,
}

/// Replaces the voters that uphold this node's lease, and reports its state.
#[derive(Debug, Clone, Copy, FromBytes, IntoBytes, Immutable, KnownLayout)]
#[repr(C)]
pub struct Lease {
    /// The lease has to hold in each of them.
    pub sets: [VoterSet; VOTER_SETS_MAX],
    /// A bit for each node that is known to be off until it connects.
    pub departed: u64,
    /// Entries of `sets` that are used; at least 1.
    pub count: u32,
    /// On return, 1 if the lease is held.
    pub is_held: u32,
    /// On return, how often it has ended since the module was loaded.
    pub lapses: u64,
    /// On return, how often peers have asked for an eviction since then.
    pub evictions: u64,
}

/// Determines whether the module kills a job before other nodes can restart it.
#[derive(Debug, Clone, Copy, FromBytes, IntoBytes, Immutable, KnownLayout)]
#[repr(C)]
pub struct JobFence {
    /// A job that is registered.
    pub job: u32,
    /// Zero or [`FENCE_ON`].
    pub flags: u32,
    /// On the job's home, [`FENCE_ON`] fails with `ENOLCK` unless the lease is held and this is the
    /// current [`Lease::lapses`].
    pub lapses: u64,
    /// Likewise, the current [`Lease::evictions`].
    pub evictions: u64,
}

/// Asks a peer's module to kill a restartable job whose home it is, as a lapse of its lease would.
/// The event [`crate::event::EVICTED`] confirms that.
#[derive(Debug, Clone, Copy, FromBytes, IntoBytes, Immutable, KnownLayout)]
#[repr(C)]
pub struct Evict {
    /// The peer.
    pub slot: u32,
    /// The job, which need not be registered there.
    pub job: u32,
    /// Is returned in the event.
    pub token: u64,
}

/// A new address for this node or a peer. Ports and sessions stay.
#[derive(Debug, Clone, Copy, FromBytes, IntoBytes, Immutable, KnownLayout)]
#[repr(C)]
pub struct Address {
    /// The node.
    pub slot: u32,
    /// Its address.
    pub ipv4: [u8; 4],
}

/// The job is killed when its home loses the lease, or the session with this node.
pub const FENCE_ON: u32 = 1;

/// The objects of one subsystem that keep the module in use.
#[derive(Debug, Clone, Copy, FromBytes, IntoBytes, Immutable, KnownLayout)]
#[repr(C)]
pub struct Held {
    /// Their name, padded with zeros.
    pub name: [u8; 24],
    /// Their number.
    pub count: u64,
}

/// The objects that prevent the module from being unloaded.
#[derive(Debug, Clone, Copy, FromBytes, IntoBytes, Immutable, KnownLayout)]
#[repr(C)]
pub struct Quiesce {
    /// The sum over all subsystems.
    pub total: u64,
    /// Entries of `held` that are used.
    pub count: u32,
    /// Zero.
    pub reserved: u32,
    /// The counts by subsystem.
    pub held: [Held; HELD_COUNT_MAX],
}

/// A counter of the module.
#[derive(Debug, Clone, Copy, FromBytes, IntoBytes, Immutable, KnownLayout)]
#[repr(C)]
pub struct Counter {
    /// Its name, padded with zeros.
    pub name: [u8; 32],
    /// Its value.
    pub value: u64,
}

const _: () = {
    assert!(size_of::<Version>() == 32);
    assert!(size_of::<Config>() == 88);
    assert!(size_of::<PeerAdd>() == 80);
    assert!(size_of::<List>() == 16);
    assert!(size_of::<Peer>() == 152);
    assert!(size_of::<Send>() == 24);
    assert!(size_of::<Lease>() == 160);
    assert!(size_of::<JobFence>() == 24);
    assert!(size_of::<Evict>() == 16);
    assert!(size_of::<Address>() == 8);
    assert!(size_of::<Quiesce>() == 272);
    assert!(size_of::<Counter>() == 40);
};
