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

/// Counts the times that a send queue got room or a session ended.
static ROOM_GENERATION: AtomicU64 = AtomicU64::new(0);

fn room_generation() -> u64 {
    ROOM_GENERATION.load(Ordering::Acquire)
}

pub(super) fn made_room(net: &Net) {
    ROOM_GENERATION.fetch_add(1, Ordering::AcqRel);
    net.room.wake_all();
}

/// Queues a reliable message and sends what may be sent at once. May sleep for the transport's
/// lock, never for the peer: `Busy` if the queue is full. It arrives in order with all others of
/// its class.
pub(crate) fn send(slot: Slot, class: Class, kind: Kind, parts: &[&[u8]]) -> Result<(), SendError> {
    send_in(slot, (class, Lane::Strict), kind, parts)
}

/// As [`send`], in the order that the lane says.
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

/// As [`send`], but only to this incarnation of the peer: `Down` if another one is up.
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

/// As [`send`], but waits while the queue is full, at most for `timeout` (it is multiplied by the
/// time scale) and until a fatal signal. For long streams, on a worker of one's own.
pub(crate) fn send_waiting(
    slot: Slot,
    class: Class,
    kind: Kind,
    parts: &[&[u8]],
    timeout: Duration,
) -> Result<(), SendError> {
    send_in_waiting(slot, (class, Lane::Strict), kind, parts, timeout)
}

/// As [`send_waiting`], in the order that the lane says.
pub(crate) fn send_in_waiting(
    to: impl Into<Recipient>,
    order: (Class, Lane),
    kind: Kind,
    parts: &[&[u8]],
    timeout: Duration,
) -> Result<(), SendError> {
    let net = NET.get().ok_or(SendError::UnknownPeer)?;
    let to = to.into();
    let end = clock::now_ns() + timeout.as_nanos() as u64 * u64::from(net.own.timescale);
    loop {
        let generation = room_generation();
        let result = send_in(to, order, kind, parts);
        let left = end.saturating_sub(clock::now_ns());
        if result != Err(SendError::Busy) || left == 0 || thread::fatal_signal_pending() {
            return result;
        }
        let moved = || room_generation() != generation;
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
) -> Result<(), SendError> {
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

/// What a program is told of a send that failed.
pub(crate) fn errno_of(error: SendError) -> Errno {
    match error {
        SendError::UnknownPeer => Errno::ENOENT,
        SendError::Down => Errno::EHOSTDOWN,
        SendError::Busy => Errno::EAGAIN,
        SendError::TooLong => Errno::EMSGSIZE,
        SendError::NoMemory => Errno::ENOMEM,
    }
}
