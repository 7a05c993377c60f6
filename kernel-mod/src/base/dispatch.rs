//! From a message's kind to the area that it is for, from a session's event to all areas.

use netproto::{Class, Message, Slot};

use super::{peer::Down, stats, subsystem};

/// Hands a message to its area.
pub(crate) fn message(message: Message) {
    let [class, _] = message.kind.0.to_be_bytes();
    match subsystem::all().find(|area| area.kind_classes.contains(&class)) {
        Some(area) => (area.message)(message),
        None => stats::RX_UNKNOWN_KIND.add(1),
    }
}

/// Tells all areas of a session.
pub(crate) fn peer_up(slot: Slot) {
    subsystem::all().for_each(|area| (area.peer_up)(slot));
}

/// Tells all areas of a session's end.
pub(crate) fn peer_down(slot: Slot, down: Down) {
    subsystem::all().for_each(|area| (area.peer_down)(slot, down));
}

/// Tells all areas that there is room to send again.
pub(crate) fn writable(slot: Slot, class: Class) {
    subsystem::all().for_each(|area| (area.writable)(slot, class));
}
