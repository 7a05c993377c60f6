//! Passes the expiry of the transport's lease to the timer that kills the restartable jobs.

use kapi::{
    task::fence::{self, Status},
    Errno, Result,
};
use netproto::{
    lease::{VoterSet, NEVER},
    Kind, SendError, Slot,
};

use super::transport::{now, Inner, Net, Transport, NET};

/// What the timer was last told, and how many jobs it had killed by then.
#[derive(Default)]
pub(super) struct Published {
    expiry_ns: u64,
    lapses: u64,
    killed: u64,
}

/// Replaces the voters. See [`netproto::lease::Lease::set_voters`].
pub(crate) fn set_voters(sets: &[VoterSet], departed: u64) -> Result<Status> {
    let net = NET.get().ok_or(Errno::ENOTCONN)?;
    let mut inner = net.inner.lock();
    inner.transport.set_voters(now(), sets, departed);
    let status = publish(&mut inner);
    net.transmit(inner);
    Ok(status)
}

/// Adapts the rate of the pings after a job has been put under the lease.
pub(crate) fn jobs_changed() {
    let Some(net) = NET.get() else { return };
    let mut inner = net.inner.lock();
    publish(&mut inner);
    net.transmit(inner);
}

/// Updates the timer if the lease has changed.
pub(super) fn poll(inner: &mut Inner) {
    let lease = inner.transport.lease();
    if (lease.expiry().as_ns(), lease.lapses()) != (inner.lease.expiry_ns, inner.lease.lapses) {
        publish(inner);
    }
}

/// Kills the jobs that others could restart, because the timer disappears with the module.
pub(super) fn give_up(net: &Net) {
    let inner = net.inner.lock();
    let lease = inner.transport.lease();
    if lease.expiry() != NEVER {
        fence::set_expiry(0, lease.term().as_ns());
    }
}

#[inline(never)]
fn publish(inner: &mut Inner) -> Status {
    let lease = inner.transport.lease();
    let (expiry_ns, lapses) = (lease.expiry().as_ns(), lease.lapses());
    let term_ns = lease.term().as_ns();
    if lapses != inner.lease.lapses {
        // The expiry may already be that of the next lease.
        fence::set_expiry(0, term_ns);
    }
    let status = fence::set_expiry(expiry_ns, term_ns);
    let killed = status.killed - inner.lease.killed;
    if killed != 0 {
        log::warn!("the lease has lapsed for lack of a quorum; restartable jobs killed: {killed}");
        announce_lapse(&mut inner.transport);
    }
    inner.lease = Published { expiry_ns, lapses, killed: status.killed };
    inner.transport.set_lease_in_use(status.has_jobs);
    status
}

/// Makes the peers that are still connected kill their part of these jobs.
fn announce_lapse(transport: &mut Transport) {
    let kind = Kind::LEASE_LAPSED;
    for slot in Slot::all() {
        if transport.peer(slot).is_none() {
            continue;
        }
        let sent = transport.send(now(), slot, kind.class(), kind, &[]);
        if matches!(sent, Err(SendError::Busy | SendError::NoMemory)) {
            // The end of the session has the same effect. This fails only for an unknown peer.
            let _ = transport.reset_session(now(), slot);
        }
    }
}
