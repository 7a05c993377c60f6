//! Delivers the transport's messages and events to the subsystems.

use netproto::{Class, Message, Slot};

use super::{peer::Down, stats, subsystem};

/// Selects the subsystem by the high byte of the message's kind.
pub(crate) fn message(message: Message) {
    let [class, _] = message.kind.0.to_be_bytes();
    match subsystem::all().find(|subsystem| subsystem.kind_classes.contains(&class)) {
        Some(subsystem) => (subsystem.message)(message),
        None => stats::RX_UNKNOWN_KIND.add(1),
    }
}

pub(crate) fn peer_up(slot: Slot) {
    subsystem::all().for_each(|subsystem| (subsystem.peer_up)(slot));
}

pub(crate) fn peer_down(slot: Slot, down: Down) {
    subsystem::all().for_each(|subsystem| (subsystem.peer_down)(slot, down));
}

pub(crate) fn writable(slot: Slot, class: Class) {
    subsystem::all().for_each(|subsystem| (subsystem.writable)(slot, class));
}
