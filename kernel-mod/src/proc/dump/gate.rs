//! Drains and closes the gate of a job's address for a freeze.

use core::time::Duration;

use kapi::{
    clock,
    net::address::{self, Gate},
    task::{current, Task},
};
use netproto::JobId;
use sched_migrate::eligible::{Fact, Object};

use super::freeze::Freezer;
use crate::{
    job, net,
    proc::types::{outcome::Obstacles, tree::ProcessTree},
};

/// How long a job gets to accept the connections that are waiting, times the time scale.
const DRAIN_TIME: Duration = Duration::from_millis(100);

/// The kernel has no event for an empty backlog.
const DRAIN_PAUSE: Duration = Duration::from_millis(1);

/// Holds new connections back, and waits until the running job has accepted those that cannot
/// move, and has received those that its processes are passing to each other.
pub(crate) fn drain(freezer: &Freezer, job: JobId, root: &Task) {
    let address = job::address_of(job).filter(|it| it.is_here() && !root.has_others_in_job());
    let Some(address) = address.filter(|it| freezer.narrow_gate(it, Gate::Draining)) else {
        return;
    };
    let until_ns = clock::now_ns() + current::nanos(DRAIN_TIME * net::timescale());
    let is_empty = |it: address::Backlog| it.handshakes | it.unaccepted | it.datagrams == 0;
    // A handshake with a SYN cookie cannot be seen, but takes about as long as the others.
    let needs_empty = address.gate.has_sent_cookies();
    let is_ready = || match needs_empty {
        true => is_empty(address.gate.backlog()),
        false => address.gate.backlog_can_move(),
    };
    let is_drained = || is_ready() && !address.gate.has_strays(root);
    while !is_drained() && clock::now_ns() < until_ns {
        freezer.pause(DRAIN_PAUSE);
    }
}

/// Closes the gate of a frozen tree that takes the address along. Fails if that would lose
/// something that a peer has seen acknowledged.
pub(crate) fn close(freezer: &Freezer, tree: &ProcessTree) -> Result<(), Obstacles> {
    let Some(address) = tree.address.as_ref().filter(|_| tree.takes_address) else {
        freezer.reopen_gate();
        return Ok(());
    };
    freezer.narrow_gate(address, Gate::Closed);
    address::synchronize();
    check_backlog(tree)
}

/// Fails if a tree that takes the address along would leave one of its sockets, connections or
/// datagrams behind.
pub(crate) fn check_backlog(tree: &ProcessTree) -> Result<(), Obstacles> {
    let address = tree.address.as_ref().filter(|_| tree.takes_address);
    let Some((address, root)) = address.zip(tree.scope()) else { return Ok(()) };
    // A client with a cookie may count as connected, and be waiting for room in the queue.
    let may_be_waiting = address.gate.has_sent_cookies() && address.gate.backlog().unaccepted != 0;
    if !may_be_waiting && address.gate.backlog_can_move() && !address.gate.has_strays(root) {
        return Ok(());
    }
    let mut obstacles = Obstacles::default();
    obstacles.add(Fact::AddressBacklog.about(Object::Job));
    Err(obstacles)
}
