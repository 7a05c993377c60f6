//! Reads the module's events and passes each to the folder that handles it.

use super::pace;
use crate::cluster::peers;
use crate::host::tasks;
use crate::job::{end, start};
use crate::kernel::event::{Down, Event};
use crate::kernel::Device;
use crate::migrate::tree;
use crate::node::Node;
use crate::swap;
use holon_api::rows::EventRow;
use holon_uapi::proc as uapi;
use std::sync::Arc;

/// Room for the largest event of the module and some small ones.
const READ_LEN: usize = 256 << 10;

pub(crate) fn read_events(node: &Arc<Node>, device: &Device) {
    let mut buffer = vec![0; READ_LEN];
    loop {
        match device.read_events(&mut buffer) {
            Ok(events) => {
                for event in events {
                    on_event(node, event);
                }
            }
            Err(error) => {
                log::error!("cannot read events from /dev/holon: {error}; exiting");
                std::process::exit(1);
            }
        }
    }
}

pub(crate) fn on_event(node: &Arc<Node>, event: Event) {
    match event {
        // Taken out of nodes.toml, and known to the module until it is loaded anew.
        Event::PeerUp(slot) if node.config.node(slot).is_none() => {
            node.state().strangers.insert(slot);
        }
        Event::Message(slot, _) if node.config.node(slot).is_none() => {}
        Event::PeerUp(slot) => peers::on_peer_up(node, slot),
        Event::PeerDown(slot, reason) => peers::on_peer_down(node, slot, reason),
        Event::Message(slot, part) => node.on_fragment(slot, &part),
        Event::Restore(restore) => {
            let node = node.clone();
            tasks::spawn(move || start::restore(&node, &restore));
        }
        Event::Migrated(migrated) => tree::on_migrated(node, migrated),
        Event::Process(process) => on_process(node, &process),
        Event::PageLost(lost) => {
            let node = node.clone();
            tasks::spawn(move || swap::on_lost(&node, &lost));
        }
        Event::Lost => {
            log::warn!("the module's event queue overflowed; resynchronizing with the other nodes");
            look_at_peers(node);
            peers::exchange_all(node);
        }
    }
}

fn look_at_peers(node: &Arc<Node>) {
    let Some(device) = &node.device else { return };
    let Ok(up) = device.peers_up() else { return };
    let known: Vec<u32> = {
        let state = node.state();
        state.up.union(&state.strangers).copied().collect()
    };
    for slot in known.iter().filter(|slot| !up.contains(slot)) {
        peers::on_peer_down(node, *slot, Down::Unnoticed);
    }
    for slot in up {
        on_event(node, Event::PeerUp(slot));
    }
}

fn on_process(node: &Arc<Node>, event: &uapi::EvProcess) {
    let process = end::process(event.job, event.pid);
    let other = Some(node.config.name(event.slot));
    if matches!(event.what, uapi::PEV_PLACED | uapi::PEV_PLACED_AGAIN) {
        pace::note_activity(node);
    }
    let (kind, from, to) = match event.what {
        // The ordinary end of a body is no news: its surrogate tells it.
        uapi::PEV_EXITED => return,
        uapi::PEV_NODE_LOST => {
            node.state().lost.insert((event.job, process.pid));
            (holon_api::EventKind::NodeLost, other, None)
        }
        uapi::PEV_ORIGIN_LOST => (holon_api::EventKind::OriginLost, other, None),
        uapi::PEV_PLACED => (holon_api::EventKind::Placed, None, other),
        uapi::PEV_PLACED_AGAIN => (holon_api::EventKind::PlacedAgain, None, other),
        uapi::PEV_MAPPING_REFUSED => (holon_api::EventKind::MappingRefused, other, None),
        uapi::PEV_MAPPING_AT_HOME => (holon_api::EventKind::MappingAtHome, None, other),
        uapi::PEV_FILE_SLOW => (holon_api::EventKind::FileSlow, other, None),
        _ => (holon_api::EventKind::Process, other, None),
    };
    node.note(EventRow {
        kind: kind.into(),
        process: Some(process),
        job: Some(event.job),
        from,
        to,
        ..EventRow::default()
    });
}
