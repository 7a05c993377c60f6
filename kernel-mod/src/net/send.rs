//! Sends reliable messages.
//!
//! The functions differ in how they handle a full send queue: [`send`] fails, [`send_waiting`]
//! waits for a given time, and [`send_or_disconnect`] ends the session if waiting does not help.

use core::{
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use kapi::{clock, thread, wait::Mode, Errno};
use netproto::{Class, Incarnation, Kind, Lane, PeerState, SendError, Slot};

use super::{
    peers::end_session,
    session::Recipient,
    transport::{now, timescale, Net, NET},
};

/// Incremented whenever a full send queue becomes writable or a session ends.
static WRITABLE_GENERATION: AtomicU64 = AtomicU64::new(0);

fn writable_generation() -> u64 {
    WRITABLE_GENERATION.load(Ordering::Acquire)
}

pub(super) fn wake_senders(net: &Net) {
    WRITABLE_GENERATION.fetch_add(1, Ordering::AcqRel);
    net.writable.wake_all();
}

/// Queues a message, in order with the others of its class, and transmits as much as is allowed
/// now. May sleep on the transport's lock, but never waits for the peer: a full queue returns
/// `Busy`.
pub(crate) fn send(slot: Slot, class: Class, kind: Kind, parts: &[&[u8]]) -> Result<(), SendError> {
    send_in(slot, (class, Lane::Strict), kind, parts)
}

/// Like [`send`], but with the ordering of the given lane.
pub(crate) fn send_in(
    to: impl Into<Recipient>,
    order: (Class, Lane),
    kind: Kind,
    parts: &[&[u8]],
) -> Result<(), SendError> {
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

/// Like [`send_in`], but leaves the transmission to the next send or [`flush`].
pub(crate) fn queue_in(
    to: impl Into<Recipient>,
    order: (Class, Lane),
    kind: Kind,
    parts: &[&[u8]],
) -> Result<(), SendError> {
    let (mut inner, to) = (NET.get().ok_or(SendError::UnknownPeer)?.inner.lock(), to.into());
    if to.has_ended() {
        return Err(SendError::Down);
    }
    inner.transport.send_in(now(), to.slot(), order, kind, parts).map(drop)
}

/// Transmits as much as is allowed now.
pub(crate) fn flush() {
    if let Some(net) = NET.get() {
        net.transmit(net.inner.lock());
    }
}

/// Like [`send`], but returns `Down` unless this incarnation of the peer is up.
pub(crate) fn send_to(
    slot: Slot,
    incarnation: Incarnation,
    class: Class,
    kind: Kind,
    parts: &[&[u8]],
) -> Result<(), SendError> {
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

/// Like [`send`], but waits killably while the queue is full, for up to `timeout` times the time
/// scale. It must not run on `holon-driver`, which delivers the wakeup.
pub(crate) fn send_waiting(
    slot: Slot,
    class: Class,
    kind: Kind,
    parts: &[&[u8]],
    timeout: Duration,
) -> Result<(), SendError> {
    send_in_waiting(slot, (class, Lane::Strict), kind, parts, timeout)
}

/// Like [`send_waiting`], but with the ordering of the given lane.
pub(crate) fn send_in_waiting(
    to: impl Into<Recipient>,
    order: (Class, Lane),
    kind: Kind,
    parts: &[&[u8]],
    timeout: Duration,
) -> Result<(), SendError> {
    let net = NET.get().ok_or(SendError::UnknownPeer)?;
    let to = to.into();
    let deadline = clock::now_ns() + timeout.as_nanos() as u64 * u64::from(net.config.timescale);
    loop {
        let generation = writable_generation();
        let result = send_in(to, order, kind, parts);
        let remaining = deadline.saturating_sub(clock::now_ns());
        if result != Err(SendError::Busy) || remaining == 0 || thread::fatal_signal_pending() {
            return result;
        }
        let has_changed = || writable_generation() != generation;
        // The loop checks for signals and the timeout itself.
        let _ =
            net.writable.wait(Mode::Killable, Some(Duration::from_nanos(remaining)), has_changed);
    }
}

/// How long one attempt waits for queue space, before the time scale is applied.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(1);
/// A peer that accepts nothing for this many timeouts loses its session, as it blocks other work.
const ATTEMPTS_MAX: u32 = 30;
/// The pause between attempts. Without it, a failed allocation or a fatal signal would spin.
const RETRY_DELAY: Duration = Duration::from_millis(20);

/// Sends a message that must not be dropped: either it is queued or the session ends. The exception
/// is a task that is being killed, which returns the error after `ATTEMPTS_MAX` short pauses.
pub(crate) fn send_or_disconnect(
    to: impl Into<Recipient>,
    order: (Class, Lane),
    kind: Kind,
    parts: &[&[u8]],
) -> Result<(), SendError> {
    let net = NET.get().ok_or(SendError::UnknownPeer)?;
    let to = to.into();
    let deadline =
        clock::now_ns() + (ATTEMPT_TIMEOUT * ATTEMPTS_MAX * timescale()).as_nanos() as u64;
    let mut attempts = 0;
    while clock::now_ns() < deadline {
        let result = send_in_waiting(to, order, kind, parts, ATTEMPT_TIMEOUT);
        attempts += u32::from(thread::fatal_signal_pending());
        if attempts == ATTEMPTS_MAX || !matches!(result, Err(SendError::Busy | SendError::NoMemory))
        {
            return result;
        }
        // Sleep even if a signal is pending.
        let _ = net.writable.wait(Mode::Idle, Some(RETRY_DELAY), || false);
    }
    if to.has_ended() {
        return Err(SendError::Down);
    }
    log::error!("cannot send to the node in slot {}: closing the session", to.slot());
    end_session(to.slot());
    Err(SendError::Down)
}

pub(crate) fn errno_of(error: SendError) -> Errno {
    match error {
        SendError::UnknownPeer => Errno::ENOENT,
        SendError::Down => Errno::EHOSTDOWN,
        SendError::Busy => Errno::EAGAIN,
        SendError::TooLong => Errno::EMSGSIZE,
        SendError::NoMemory => Errno::ENOMEM,
    }
}
