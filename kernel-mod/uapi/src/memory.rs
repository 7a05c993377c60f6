//! The ioctls and events of remote swap and post-copy memory.

use zerocopy::native_endian::{U32, U64};
use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned};

/// Event: memory that a move left behind is lost. The payload is a [`MemoryLost`], and the header's
/// slot is the node that had the pages.
pub const MEMORY_LOST: u16 = 32;

/// The node that had the pages is down.
pub const LOST_PEER_DOWN: u32 = 1;
/// The node reported that it does not have the pages.
pub const LOST_REFUSED: u32 = 2;

/// The page failed its checksum.
pub const LOST_CORRUPT: u32 = 3;
/// The page did not arrive in time.
pub const LOST_TIMED_OUT: u32 = 4;

/// Event: an access to a remote page failed. The payload is a [`PageLost`]. The header's slot is
/// the node that had the page, or `u32::MAX` after a timeout.
pub const PAGE_LOST: u16 = 33;

/// Payload of [`PAGE_LOST`].
#[derive(Debug, Clone, Copy, FromBytes, IntoBytes, Immutable, KnownLayout, Unaligned)]
#[repr(C)]
pub struct PageLost {
    /// The process that owns the page, in the initial PID namespace. Zero if it has exited.
    pub pid: U32,
    /// `LOST_*`.
    pub reason: U32,
    /// Its job, or zero.
    pub job: U32,
    /// Its PID in that job.
    pub job_pid: U32,
    /// One if the running process made the access; zero for another process or a core dump.
    pub is_own_access: U32,
    /// Its name, terminated by a zero byte.
    pub comm: [u8; 16],
}

/// Payload of [`MEMORY_LOST`].
#[derive(Debug, Clone, Copy, FromBytes, IntoBytes, Immutable, KnownLayout, Unaligned)]
#[repr(C)]
pub struct MemoryLost {
    /// The ID of the address space on its source node.
    pub space: U64,
    /// The number of pages that had not been fetched.
    pub pages: U64,
    /// `LOST_*`.
    pub reason: U32,
    /// Zero.
    pub reserved: U32,
}

/// Takes a [`PeerDead`]. Fails with `ESRCH` if the incarnation is not the node's latest, or is
/// already dead.
pub const MEM_PEER_DEAD: u32 = crate::number::iow::<PeerDead>(0x21);

/// Declares an incarnation of a node dead. The copies stored there are lost, and the pages held for
/// it are freed. This cannot be undone: only a new incarnation can share memory again.
#[derive(Debug, Clone, Copy, FromBytes, IntoBytes, Immutable, KnownLayout)]
#[repr(C)]
pub struct PeerDead {
    /// The node's slot.
    pub slot: u32,
    /// Zero.
    pub reserved: u32,
    /// The incarnation to declare dead.
    pub incarnation: [u8; 16],
}

const _: () = assert!(size_of::<PeerDead>() == 24);

/// Fills a [`MemStatus`].
pub const MEM_STATUS: u32 = crate::number::ior::<MemStatus>(0x22);
/// Fills a [`crate::base::List`] with a [`MemPeer`] for each node that shares memory with this one.
pub const MEM_PEERS: u32 = crate::number::iowr::<crate::base::List>(0x23);
/// Takes and fills a [`MemImpact`].
pub const MEM_IMPACT: u32 = crate::number::iowr::<MemImpact>(0x24);

/// Takes a [`MemStall`]. The value counts as zero unless it is renewed within [`STALL_FRESH_MS`].
pub const MEM_STALL: u32 = crate::number::iow::<MemStall>(0x25);

/// How long a [`MemStall`] stays valid.
pub const STALL_FRESH_MS: u64 = 3000;

/// The time for which this node's tasks were stalled on memory.
#[derive(Debug, Clone, Copy, FromBytes, IntoBytes, Immutable, KnownLayout)]
#[repr(C)]
pub struct MemStall {
    /// The memory PSI "some" value, in hundredths of a per cent of the last interval.
    pub share: u32,
    /// Zero.
    pub reserved: u32,
}

/// The node is short of memory, and is reclaiming the frames that it has lent.
pub const MEM_SHORT: u32 = 1;
/// The node is handing back all pages that it holds.
pub const MEM_DRAINING: u32 = 2;

/// The number of latency buckets in [`MemStatus`]. Bucket n counts latencies from 2^(n-1) ns to
/// below 2^n ns, and the last one also counts all longer ones.
pub const MEM_LATENCIES: usize = 36;

/// The state of remote swap on this node. Amounts are in pages, and totals count from module load.
#[derive(Debug, Clone, Copy, FromBytes, IntoBytes, Immutable, KnownLayout)]
#[repr(C)]
pub struct MemStatus {
    /// [`MEM_SHORT`] and [`MEM_DRAINING`].
    pub flags: u32,
    /// Zero.
    pub reserved: u32,
    /// The maximum number of frames to lend.
    pub lend_max: u64,
    /// The frames allocated for lending.
    pub frames: u64,
    /// The frames that other nodes have reserved, whether occupied or not.
    pub promised: u64,
    /// The pages stored here for other nodes.
    pub held: u64,
    /// The swap entries in use for this node's processes.
    pub swapped: u64,
    /// The swapped-out pages that have too few copies, or one that must be handed back.
    pub to_repair: u64,
    /// The total of pages swapped out.
    pub evicted: u64,
    /// The total of pages fetched and mapped again.
    pub fetched: u64,
    /// The total of pages whose last copy was lost.
    pub lost: u64,
    /// The total of copies replaced by repairs.
    pub repaired: u64,
    /// The total of reads that failed the checksum.
    pub misread: u64,
    /// The part of `fetched` that was mapped by a fault on the page.
    pub faults: u64,
    /// The part of `fetched` that was prefetched or recalled.
    pub prefetched: u64,
    /// The median fault latency.
    pub median_ns: u64,
    /// The 99th percentile of the fault latency.
    pub p99_ns: u64,
    /// The 99.9th percentile of the fault latency.
    pub p999_ns: u64,
    /// The maximum fault latency.
    pub max_ns: u64,
    /// The histogram of fault latencies.
    pub latencies: [u64; MEM_LATENCIES],
}

/// The holder is unknown or dead.
pub const MEM_DEAD: u32 = 0;
/// The holder is reachable.
pub const MEM_UP: u32 = 1;
/// The holder is unreachable, but its copies still count.
pub const MEM_SILENT: u32 = 2;

/// Memory that this node shares with another, in pages.
#[derive(Debug, Clone, Copy, FromBytes, IntoBytes, Immutable, KnownLayout)]
#[repr(C)]
pub struct MemPeer {
    /// The peer's slot.
    pub slot: u32,
    /// The peer's state as a holder: [`MEM_DEAD`], [`MEM_UP`] or [`MEM_SILENT`].
    pub link: u32,
    /// The frames that the peer has reserved here.
    pub lent_limit: u32,
    /// The pages stored here for the peer.
    pub lent_held: u32,
    /// The frames that this node has reserved on the peer.
    pub limit: u32,
    /// The copies that the peer may currently have for this node.
    pub used: u32,
    /// The additional frames that the peer offers.
    pub spare: u32,
    /// Zero.
    pub reserved: u32,
    /// The peer's latest incarnation if that was declared dead, and otherwise zero.
    pub declared_dead: [u8; 16],
}

/// For [`MemImpact::slot`]: counts all swapped-out pages, wherever they are.
pub const MEM_ANYWHERE: u32 = u32::MAX;

/// Lists the local processes that have the only copy of a page on a given node.
#[derive(Debug, Clone, Copy, FromBytes, IntoBytes, Immutable, KnownLayout)]
#[repr(C)]
pub struct MemImpact {
    /// The address of the [`MemProcess`] array to fill.
    pub ptr: u64,
    /// On entry, the capacity of the array. On return, the number of processes found.
    pub count: u32,
    /// The node, or [`MEM_ANYWHERE`].
    pub slot: u32,
}

/// A process with swapped-out pages.
#[derive(Debug, Clone, Copy, FromBytes, IntoBytes, Immutable, KnownLayout)]
#[repr(C)]
pub struct MemProcess {
    /// The PID in the initial namespace at the time of the eviction.
    pub pid: u32,
    /// Zero.
    pub reserved: u32,
    /// The number of affected pages.
    pub pages: u64,
}

const _: () = {
    assert!(size_of::<MemStatus>() == 144 + 8 * MEM_LATENCIES);
    assert!(size_of::<MemPeer>() == 48);
    assert!(size_of::<MemImpact>() == 16);
    assert!(size_of::<MemProcess>() == 16);
};

/// One step of the post-copy self-test. Requires a module built with the `selftest` feature.
#[derive(Debug, Clone, Copy, FromBytes, IntoBytes, Immutable, KnownLayout)]
#[repr(C)]
pub struct SelfTest {
    /// `TEST_*`.
    pub op: u64,
    /// The arguments and results, whose meaning depends on `op`.
    pub arg: [u64; 5],
}

/// Takes and fills a [`SelfTest`].
pub const SELF_TEST: u32 = crate::number::iowr::<SelfTest>(0x20);

/// Makes the caller's address space a source for slot `arg[0]`, and opens it if `arg[1]` is
/// nonzero. Returns its ID in `arg[0]`.
pub const TEST_SOURCE: u64 = 1;
/// Creates a target for address space `arg[0]` on slot `arg[1]`. Returns its ID in `arg[0]`.
pub const TEST_TARGET: u64 = 2;
/// Inserts `arg[2]` remote pages of target `arg[0]` at address `arg[1]`, replacing private pages if
/// `arg[3]` is nonzero. Returns the number inserted in `arg[3]`, and the time in ns in `arg[4]`.
pub const TEST_INSERT: u64 = 3;
/// Starts target `arg[0]`.
pub const TEST_START: u64 = 4;
/// Returns the inserted, outstanding and lost pages of target `arg[0]` in `arg[1..4]`, and the
/// number of device pages in use in `arg[4]`.
pub const TEST_STAT: u64 = 5;
/// Waits up to `arg[1]` ms for target `arg[0]` to complete.
pub const TEST_WAIT: u64 = 6;
/// Drops target `arg[0]`.
pub const TEST_DROP: u64 = 7;
/// Opens source `arg[0]`.
pub const TEST_OPEN: u64 = 8;
/// Drops source `arg[0]`.
pub const TEST_DROP_SOURCE: u64 = 9;
/// Simulates the loss of slot `arg[0]` for post-copy.
pub const TEST_PEER_DOWN: u64 = 10;
/// Collects the caller's pagemap. Returns the numbers of anonymous pages, written pages and runs in
/// `arg[0..3]`, the time in ns in `arg[4]`, and that of an incremental second scan in `arg[3]`.
pub const TEST_PAGEMAP: u64 = 11;
/// Returns the numbers of targets, sources and releases in `arg[0..3]`.
pub const TEST_COUNT: u64 = 12;
/// Drops one in `arg[0]` loopback replies, or none if it is zero.
pub const TEST_LOSS: u64 = 13;
/// Makes huge page allocations fail if `arg[0]` is nonzero.
pub const TEST_NO_HUGE: u64 = 14;
