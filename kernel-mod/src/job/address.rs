//! The IP address of a job that has its own.
//!
//! The address belongs to the node whose gate is open. It moves with a tree that consists of all of
//! the job's processes there. The source closes its gate before the dump and reopens it only if the
//! tree is thawed, and the target opens its own only after the commit. Two gates are therefore
//! never open at once, for the same reason that the tree never runs twice. After a node failure,
//! the home claims the address only when a node that is merely cut off has fenced itself.

use alloc::sync::Arc;
use core::{
    fmt::Write,
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use ckpt::object::fd::inet::Inet;
use kapi::{
    alloc::shared,
    fd::file_ref::FileRef,
    net::address::{self, Address, Fate, Gate, Socket},
    sysctl::{Entry, Table, TextFn, Value},
    task::Task,
    Global, Result,
};

use crate::{base::subsystem::Subsystem, net};

/// How long a node that has lost a job's home may still close the job's connections, times the time
/// scale. It must be less than the daemon's `KILL_TIME`, after which the home claims the address.
const CLOSING_TIME: Duration = Duration::from_secs(1);

/// How long packets wait for the next node after the address has left, times the time scale. In a
/// handover, that node has yet to mount the volumes and restore the processes.
const HOLDING_TIME: Duration = Duration::from_secs(15);

static COUNTERS: Global<Table> = Global::new();

/// Is unloaded before `proc`, which waits until no worker runs the module's code.
pub(crate) static SUBSYSTEM: Subsystem = Subsystem {
    load,
    unload: |token| {
        COUNTERS.clear(token);
        address::unload(token);
    },
    ..Subsystem::NONE
};

/// Registers `/proc/sys/holon/address`.
fn load() -> Result {
    fn show(out: &mut dyn Write, fate: Fate) {
        let _ = write!(out, "{}", fate.count());
    }
    static HELD: TextFn = |out| show(out, Fate::Held);
    static FORWARDED: TextFn = |out| show(out, Fate::Forwarded);
    static REPLAYED: TextFn = |out| show(out, Fate::Replayed);
    static DROPPED: TextFn = |out| show(out, Fate::Dropped);
    static COLLECTED: TextFn = |out| show(out, Fate::Collected);
    let all = [
        (c"held", &HELD),
        (c"forwarded", &FORWARDED),
        (c"replayed", &REPLAYED),
        (c"dropped", &DROPPED),
        (c"collected", &COLLECTED),
    ];
    let all = all.map(|(name, text)| Entry { name, value: Value::Text(text) });
    COUNTERS.set(Table::new(c"holon/address", &all)?).map(|_| ())
}

/// The address of a job on one node.
pub(crate) struct JobAddress {
    pub(crate) gate: Address,
    /// This node has the address, even if a move has closed the gate for now.
    is_here: AtomicBool,
}

impl JobAddress {
    pub(crate) fn new(init: &Task, is_here: bool, is_tandem: bool) -> Result<Arc<Self>> {
        let mut gate = Address::new(init, if is_here { Gate::Open } else { Gate::Closed })?;
        if is_tandem {
            gate.plug()?;
        }
        shared(Self { gate, is_here: is_here.into() })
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

    /// Draws the clients' packets to this node while a restore recreates their connections.
    pub(crate) fn collect_packets(&self) {
        if !self.is_here() {
            self.gate.collect_packets();
        }
    }

    /// Gives the address up.
    pub(crate) fn leave(&self) {
        self.gate.set_gate(Gate::Closed);
        self.gate.discard_held();
        self.gate.hold_for(HOLDING_TIME * net::timescale());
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

    /// Recreates a socket, before the commit.
    #[inline(never)]
    pub(crate) fn restore(
        &self,
        Inet { state, options, unread, unsent, .. }: &Inet,
    ) -> Result<FileRef> {
        self.gate.restore(Socket { state, options, unread, unsent })
    }
}
