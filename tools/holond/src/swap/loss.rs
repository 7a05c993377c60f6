//! Applies the verdict that a node is dead to remote memory, and logs which processes lost pages.

use super::blast;
use crate::cluster::listener::DeathNotice;
use crate::job::Jobs;
use holon_api::rows::EventRow;
use holon_api::EventKind;
use std::collections::HashMap;

/// The name of the event for lost pages.
pub(crate) const MEMORY_LOST: &str = EventKind::MemoryLost.name();

pub(crate) fn give_up(jobs: &Jobs, slot: u32) -> bool {
    let Some(device) = &jobs.node.device else { return true };
    let hurt = blast::names(jobs, Some(slot));
    match device.give_up(slot) {
        Ok(true) => tell(
            jobs,
            slot,
            "a majority of the nodes has seen it down for longer than lost_after_ms",
            hurt,
        ),
        // It had already been declared dead, or was never connected.
        Ok(false) => {}
        Err(errno) => {
            log::error!("cannot declare {} dead: {errno}", jobs.node.config.name(slot));
            return false;
        }
    }
    true
}

/// Handles a peer's notice that it has declared this node dead.
pub(crate) fn heard(jobs: &Jobs, from: u32, word: &DeathNotice) {
    let Some(device) = &jobs.node.device else { return };
    let is_teller =
        device.incarnation_of(from).is_ok_and(|known| known.is_some_and(|it| it.0 == word.mine));
    let is_meant = is_teller && device.incarnation() == Ok(word.yours);
    let is_known = device.given_up(from) == Ok(Some(word.mine));
    if !is_meant || is_known {
        return;
    }
    let hurt = blast::names(jobs, Some(from));
    match device.give_up_incarnation(from, word.mine) {
        Ok(true) => {
            let why =
                "it has declared this node dead; reload the module here to share memory again";
            tell(jobs, from, why, hurt);
        }
        // The peer has a new incarnation, or an earlier notice has already been handled.
        Ok(false) => {}
        Err(errno) => log::error!("cannot declare {} dead: {errno}", jobs.node.config.name(from)),
    }
}

fn tell(jobs: &Jobs, slot: u32, why: &str, hurt: HashMap<u32, (blast::Named, u64)>) {
    let from = Some(jobs.node.config.name(slot));
    let reason = Some(why.into());
    let event =
        EventRow { kind: EventKind::NodeGivenUp.into(), from, reason, ..EventRow::default() };
    jobs.node.note(event);
    for (pid, (named, bytes)) in hurt {
        let reason = format!("{} KiB of {} had no other copy", bytes >> 10, named.text(pid));
        note_lost(jobs, &named, Some(slot), reason);
    }
}

/// Logs that a process has lost memory.
pub(crate) fn note_lost(jobs: &Jobs, named: &blast::Named, slot: Option<u32>, reason: String) {
    jobs.node.note(EventRow {
        kind: MEMORY_LOST.into(),
        process: named.process,
        job: named.process.map(|process| process.job),
        from: slot.map(|slot| jobs.node.config.name(slot)),
        reason: Some(reason),
        ..EventRow::default()
    });
}
