//! The table of RPCs that wait for a reply from another node.
//!
//! An RPC enters its table before the request is sent, and leaves it exactly once:
//!
//! - The reply arrives. The driver thread takes the RPC out and completes it.
//! - The session ends, which completes the RPC with `EIO`.
//! - The caller removes it. A later reply then matches nothing.
//!
//! A caller can also *abandon* an RPC: it stops waiting but leaves the entry, so that the driver
//! thread can release any references in the reply. *Cancelling* does not change the table either.
//! It asks the peer to reply early, because only the reply tells whether the request took effect.
//!
//! Each protocol encodes its own messages and has its own table and lock classes. File writeback
//! therefore never waits for a lock that pipe or socket I/O holds. Only [`RpcTable::begin`]
//! allocates.

use alloc::sync::Arc;
use core::{
    sync::atomic::{AtomicBool, AtomicU64, Ordering},
    time::Duration,
};

use kapi::{
    alloc::shared,
    clock,
    lock::LockClass,
    task::load,
    wait::{Completion, Mode},
    Errno, Mutex, Result,
};
use netproto::Slot;
use sched_migrate::table::Table;

use super::timescale;

/// How long a killed task still waits for its reply, times the time scale. Its request should be
/// over before its exit is reported. Otherwise a read could consume data that is meant for another
/// process, such as a token in make's jobserver pipe.
const CANCEL_GRACE: Duration = Duration::from_millis(200);

/// The most that one request adds to its caller's wait for other nodes, times the time scale: about
/// ten round trips. A longer one waits for a disk or another process, as it would at home.
const CHARGE_MAX_NS: u64 = 2_000_000;
/// On a slow link, the limit is this many of its measured round trips.
const CHARGE_MAX_ROUND_TRIPS: u64 = 2;

/// Runs `wait`, which waits for a reply from `peer`, and counts its time for the load balancer.
pub(crate) fn charged<T>(peer: Slot, wait: impl FnOnce() -> T) -> T {
    let began_ns = clock::now_ns();
    let result = wait();
    charge(peer, clock::now_ns().saturating_sub(began_ns));
    result
}

#[inline(never)]
fn charge(peer: Slot, waited_ns: u64) {
    let mut limit_ns = CHARGE_MAX_NS * u64::from(timescale());
    // The usual request avoids the transport's lock.
    if waited_ns > limit_ns {
        let rtt_ns = super::peer(peer).and_then(|(_, info, _)| info.rtt).map_or(0, |it| it.as_ns());
        limit_ns = limit_ns.max(rtt_ns.saturating_mul(CHARGE_MAX_ROUND_TRIPS));
    }
    load::charge_home_wait(waited_ns.min(limit_ns));
}

/// A request in flight. `R` is the reply, and `C` the context that the reply's handler needs.
pub(crate) struct Rpc<R, C = ()> {
    pub(crate) id: u64,
    pub(crate) context: C,
    peer: Slot,
    reply: Completion<Result<R>>,
    /// Set only under the table's lock, while the RPC is in the table.
    is_abandoned: AtomicBool,
}

impl<R, C> Rpc<R, C> {
    /// Passes the reply to the caller. Does not block.
    pub(crate) fn complete(&self, reply: Result<R>) {
        drop(self.reply.complete(reply));
    }

    /// Whether the caller has stopped waiting. This cannot change after [`RpcTable::take`].
    pub(crate) fn is_abandoned(&self) -> bool {
        self.is_abandoned.load(Ordering::Relaxed)
    }

    /// Waits for the reply. The outer error is `ETIMEDOUT`, or `ERESTARTSYS` after a signal.
    pub(crate) fn wait(&self, mode: Mode, timeout: Option<Duration>) -> Result<Result<R>> {
        charged(self.peer, || self.reply.wait(mode, timeout))
    }

    /// Like [`Self::wait`], for a request that waits for no disk and no other process. However long
    /// a busy peer takes for it, the caller would have been spared all of that at home.
    pub(crate) fn wait_prompt(&self, mode: Mode, timeout: Option<Duration>) -> Result<Result<R>> {
        let began_ns = clock::now_ns();
        let result = self.reply.wait(mode, timeout);
        load::charge_home_wait(clock::now_ns().saturating_sub(began_ns));
        result
    }

    /// Waits for the reply. Returns `None` if the caller is killed and [`CANCEL_GRACE`] passes.
    pub(crate) fn wait_with_grace(&self) -> Option<Result<R>> {
        let grace = |_| self.wait(Mode::Idle, Some(CANCEL_GRACE * timescale()));
        self.wait(Mode::Killable, None).or_else(grace).ok()
    }

    /// Like [`Self::wait_with_grace`], but first calls `cancel` if any signal arrives. Also returns
    /// whether it has done so. The peer then replies with a partial result, or with `EINTR` if it
    /// has done nothing and the system call can be restarted.
    pub(crate) fn wait_or_cancel(&self, cancel: impl FnOnce()) -> (Option<Result<R>>, bool) {
        if let Ok(reply) = self.wait(Mode::Interruptible, None) {
            return (Some(reply), false);
        }
        cancel();
        (self.wait_with_grace(), true)
    }
}

/// The pending RPCs of one protocol.
pub(crate) struct RpcTable<R, C = ()> {
    last_id: AtomicU64,
    /// Sorted by ID, so an insertion rarely moves other entries.
    pending: Mutex<Table<u64, Arc<Rpc<R, C>>>>,
    rpc_class: &'static LockClass,
}

impl<R, C> RpcTable<R, C> {
    /// Takes the lock classes of the table and of its RPCs.
    pub(crate) fn new(class: &'static LockClass, rpc_class: &'static LockClass) -> Result<Self> {
        // Start at a random ID, so that no reply to an earlier incarnation of this node matches.
        let last_id = AtomicU64::new(u64::from_ne_bytes(clock::random()) >> 1);
        Ok(Self { last_id, pending: Mutex::new(class, Table::new())?, rpc_class })
    }

    /// Adds an RPC, whose ID is never 0. The caller sends the request afterwards.
    pub(crate) fn begin(&self, peer: Slot, context: C) -> Result<Arc<Rpc<R, C>>> {
        let reply = Completion::new(self.rpc_class)?;
        let id = self.last_id.fetch_add(1, Ordering::Relaxed) + 1;
        let rpc = shared(Rpc { id, context, peer, reply, is_abandoned: false.into() })?;
        self.pending.lock().insert(id, Arc::clone(&rpc))?;
        Ok(rpc)
    }

    /// Takes out the RPC that a reply from `peer` belongs to. The caller must complete it.
    pub(crate) fn take(&self, peer: Slot, id: u64) -> Option<Arc<Rpc<R, C>>> {
        let mut pending = self.pending.lock();
        pending.get(id).filter(|rpc| rpc.peer == peer)?;
        pending.remove(id)
    }

    /// Removes an RPC whose reply no longer matters, if it is still pending.
    pub(crate) fn remove(&self, rpc: &Rpc<R, C>) {
        self.pending.lock().remove(rpc.id);
    }

    /// Leaves the reply to the driver thread, or returns it if it has just arrived. Must not be
    /// called after a wait has returned the reply.
    pub(crate) fn abandon(&self, rpc: &Rpc<R, C>) -> Option<Result<R>> {
        let pending = self.pending.lock();
        if pending.get(rpc.id).is_some() {
            rpc.is_abandoned.store(true, Ordering::Relaxed);
            return None;
        }
        drop(pending);
        // The driver thread has taken it out, and completes it without waiting for a peer.
        rpc.wait(Mode::Idle, None).ok()
    }

    /// Fails the RPCs to a peer whose session has ended, and returns their number. The contexts of
    /// abandoned ones are dropped under the table's lock.
    pub(crate) fn fail_all(&self, peer: Slot) -> u64 {
        let mut pending = self.pending.lock();
        let before = pending.len();
        pending.retain(|_, rpc| {
            if rpc.peer == peer {
                rpc.complete(Err(Errno::EIO));
            }
            rpc.peer != peer
        });
        (before - pending.len()) as u64
    }
}
