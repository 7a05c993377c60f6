//! Attaches and detaches holond, and forwards peer events and other daemons' messages to it.

use holon_uapi::event;
use kapi::Result;
use netproto::{msg::eviction::Eviction, Kind, Message, Slot};
use zerocopy::IntoBytes;

use crate::{
    base::{
        daemon,
        events::{self, emit},
        stats, subsystem,
    },
    job::fence,
    net::{self, Down},
};

/// Attaches the daemon and reports the peers that are already up.
pub(super) fn attach(opener: u64) -> Result {
    daemon::attach(opener)?;
    Slot::all().filter(|slot| net::is_up(*slot)).for_each(peer_up);
    Ok(())
}

/// If the closed file was the daemon's, discards its events and notifies all subsystems.
pub(super) fn closed(opener: u64) {
    if !daemon::owns_file(opener) {
        return;
    }
    events::clear();
    daemon::detach();
    subsystem::all().for_each(|subsystem| (subsystem.daemon_died)());
}

pub(super) fn message(message: Message) {
    if message.kind == Kind::DAEMON {
        emit(event::MESSAGE, u32::from(message.from.get()), &message.payload);
    } else if message.kind == Kind::LEASE_LAPSED {
        fence::kill_guests(message.from);
    } else if message.kind == Kind::EVICT {
        evict(&message);
    } else if message.kind == Kind::EVICTED {
        if let Ok(eviction) = Eviction::decode(&message.payload) {
            emit(event::EVICTED, u32::from(message.from.get()), &eviction.token.to_ne_bytes());
        }
    } else {
        stats::RX_UNKNOWN_KIND.add(1);
    }
}

/// Kills a job for a peer that is about to restart it, and confirms that.
#[inline(never)]
fn evict(message: &Message) {
    let Ok(eviction) = Eviction::decode(&message.payload) else { return };
    if fence::evict(eviction.job).is_ok() {
        let (job, slot) = (eviction.job.0, message.from);
        log::warn!("job {job} is evicted by the node in slot {slot}, because holond does not work");
        // The peer asks again if it gets no reply.
        let _ = net::send(slot, Kind::EVICTED.class(), Kind::EVICTED, &[&eviction.encode()]);
    }
}

pub(super) fn peer_up(slot: Slot) {
    let incarnation = net::incarnation_of(slot).map_or([0; 16], |incarnation| incarnation.0);
    let up = event::PeerUp { incarnation };
    emit(event::PEER_UP, u32::from(slot.get()), up.as_bytes());
}

pub(super) fn peer_down(slot: Slot, down: Down) {
    let reason = match down.cause {
        net::DownCause::Silence => event::DOWN_SILENCE,
        net::DownCause::PeerReset => event::DOWN_RESET,
        net::DownCause::Left => event::DOWN_LEFT,
        net::DownCause::Violation => event::DOWN_VIOLATION,
        net::DownCause::Restarted => event::DOWN_RESTARTED,
    };
    let down = event::PeerDown { reason: reason.into(), incarnation: down.incarnation.0 };
    emit(event::PEER_DOWN, u32::from(slot.get()), down.as_bytes());
}
