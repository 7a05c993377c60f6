//! The IP address of a job that has its own, and the TCP and UDP sockets that move with it.
//!
//! The address belongs to the node whose gate is open. It moves with a tree that consists of all of
//! the job's processes there. The source closes its gate before the dump and reopens it only if the
//! tree is thawed, and the target opens its own only after the commit. Two gates are therefore
//! never open at once, for the same reason that the tree never runs twice. After a node failure,
//! the home claims the address only when a node that is merely cut off has fenced itself.

use alloc::{sync::Arc, vec::Vec};
use core::{
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use ckpt::{
    object::fd::inet::{self, Inet},
    Bytes,
};
use kapi::{
    alloc::{collected, shared},
    clock,
    fd::file_ref::FileRef,
    net::address::{self, Address, Dumper, Gate, Socket},
    task::{current, Task},
    Errno, Result,
};
use netproto::JobId;
use sched_migrate::{
    eligible::{Fact, Object},
    table::Table,
};

use crate::{
    net,
    proc::{
        dump::freeze::Stop,
        inspect::members::{Members, Trouble},
        state,
    },
};

const _: () = assert!(inet::STATE_LEN == address::STATE_LEN);

/// How long a job gets to accept the connections that are waiting, times the time scale.
const DRAIN_TIME: Duration = Duration::from_millis(100);
/// The kernel has no event for an empty backlog.
const DRAIN_PAUSE: Duration = Duration::from_millis(1);
/// How long a node that has lost a job's home may still close the job's connections, times the time
/// scale. It must be less than the daemon's `KILL_TIME`, after which the home claims the address.
const CLOSING_TIME: Duration = Duration::from_secs(1);

/// The address of a job on one node.
pub(crate) struct JobAddress {
    gate: Address,
    /// This node has the address, even if a move has closed the gate for now.
    is_here: AtomicBool,
}

impl JobAddress {
    pub(crate) fn new(init: &Task, is_here: bool) -> Result<Arc<Self>> {
        let gate = Address::new(init, if is_here { Gate::Open } else { Gate::Closed })?;
        shared(Self { gate, is_here: is_here.into() })
    }

    /// Locks the tables.
    pub(crate) fn of(job: JobId) -> Option<Arc<Self>> {
        state::get().ok()?.tables.lock().jobs.get(job).ok()?.address.clone()
    }

    pub(crate) fn is_here(&self) -> bool {
        self.is_here.load(Ordering::Acquire)
    }

    /// Whether the file is one of its sockets.
    pub(crate) fn has(&self, file: &FileRef) -> bool {
        self.gate.has(file)
    }

    pub(crate) fn set_gate(&self, gate: Gate) {
        self.gate.set_gate(gate);
    }

    /// Makes this node answer for the address, after a commit or a claim.
    pub(crate) fn arrive(&self) {
        self.is_here.store(true, Ordering::Release);
        self.gate.expire(None);
        self.gate.set_gate(Gate::Open);
        self.gate.announce();
    }

    /// Gives the address up.
    pub(crate) fn leave(&self) {
        self.gate.set_gate(Gate::Closed);
        self.is_here.store(false, Ordering::Release);
    }

    /// Gives the address up because the home is unreachable. This does not depend on the daemon.
    pub(crate) fn fence(&self) {
        if self.is_here.swap(false, Ordering::AcqRel) {
            self.gate.expire(Some(CLOSING_TIME * net::timescale()));
        }
    }

    /// Ends the connections that an earlier stay or an aborted move has left on this node.
    pub(crate) fn purge(&self) {
        if !self.is_here() {
            self.gate.purge();
        }
    }

    /// Purges the address of a job for a tree that is being restored, unless another one is too,
    /// which may have its connections already.
    pub(crate) fn purge_for_restore(job: JobId) {
        let is_alone = |proc: &state::Proc| {
            proc.tables.lock().incoming.iter().filter(|(_, it)| it.process.job == job).count() == 1
        };
        if let Some(address) = Self::of(job).filter(|_| state::get().is_ok_and(is_alone)) {
            address.purge();
        }
    }

    /// Recreates a socket, before the commit.
    #[inline(never)]
    pub(crate) fn restore(
        &self,
        Inet { state, options, unread, unsent, .. }: &Inet,
    ) -> Result<FileRef> {
        self.gate.restore(Socket { state, options, unread, unsent })
    }
}

/// Why a socket of the job's address keeps its tree from moving.
pub(crate) fn blocker(tree: &Members, file: &FileRef) -> Option<Fact> {
    match () {
        () if !tree.takes_address => Some(Fact::AddressSplit),
        () if !file.is_movable_socket() => Some(Fact::AddressSocket),
        () => tree.is_used_outside(file).then_some(Fact::AddressSocketShared),
    }
}

/// Holds new connections back, and waits until the running job has accepted those that it has,
/// and has received those that its processes are passing to each other.
pub(crate) fn drain(stop: &Stop, job: JobId, head: &Task) {
    let address = JobAddress::of(job).filter(|it| it.is_here() && !head.has_others_in_job());
    let Some(address) = address.filter(|it| stop.narrow_gate(it, Gate::Draining)) else { return };
    let until_ns = clock::now_ns() + current::nanos(DRAIN_TIME * net::timescale());
    let is_empty = |it: address::Backlog| it.handshakes | it.unaccepted | it.datagrams == 0;
    let is_drained = || is_empty(address.gate.backlog()) && !address.gate.has_strays(head);
    while !is_drained() && clock::now_ns() < until_ns {
        stop.pause(DRAIN_PAUSE);
    }
}

/// Closes the gate of a frozen tree that takes the address along. Fails if that would lose
/// something that a peer has seen acknowledged.
pub(crate) fn close(stop: &Stop, tree: &Members) -> core::result::Result<(), Trouble> {
    let Some(address) = tree.address.as_ref().filter(|_| tree.takes_address) else {
        stop.reopen_gate();
        return Ok(());
    };
    stop.narrow_gate(address, Gate::Closed);
    check_backlog(tree)
}

/// Fails if a tree that takes the address along has yet to accept a connection or read a datagram,
/// or would leave one of the address's sockets behind.
pub(crate) fn check_backlog(tree: &Members) -> core::result::Result<(), Trouble> {
    let address = tree.address.as_ref().filter(|_| tree.takes_address);
    let Some((address, head)) = address.zip(tree.all.first()) else { return Ok(()) };
    let backlog = address.gate.backlog();
    if backlog.unaccepted | backlog.datagrams == 0 && !address.gate.has_strays(&head.task) {
        return Ok(());
    }
    let mut trouble = Trouble::default();
    trouble.add(Fact::AddressBacklog.about(Object::Job));
    Err(trouble)
}

/// The sockets of a frozen tree.
#[derive(Default)]
pub(crate) struct Dumped {
    /// By file identity.
    pub(crate) open: Table<usize, Inet>,
    /// The connections that have been closed and have more to send. `None` if the address stays.
    pub(crate) orphans: Option<Vec<Inet>>,
}

/// Dumps all sockets behind the closed gate.
#[inline(never)]
pub(crate) fn dump(tree: &Members, init: &Task) -> Result<Dumped> {
    let mut dumped = Dumped::default();
    let Some(address) = tree.address.as_ref().filter(|_| tree.takes_address) else {
        return Ok(dumped);
    };
    let mut dumper = Dumper::new(&address.gate, init)?;
    let files = tree.all.iter().flat_map(|it| &it.survey.outline.fds).map(|fd| &fd.file);
    for file in files.filter(|file| address.has(file)) {
        if dumped.open.get(file.identity()).is_none() {
            dumped.open.insert(file.identity(), inet(dumper.socket(file)?, file.info().flags))?;
        }
    }
    dumped.orphans = Some(collected(dumper.orphans().map(|it| Ok::<_, Errno>(inet(it?, 0))))?);
    Ok(dumped)
}

fn inet(Socket { state, options, unread, unsent }: Socket<Vec<u8>>, flags: u32) -> Inet {
    let [state, options, unread, unsent] = [state, options, unread, unsent].map(Bytes::from);
    Inet { flags, state, options, unread, unsent }
}
