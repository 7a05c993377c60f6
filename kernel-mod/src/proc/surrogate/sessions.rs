//! Remembers the sessions of the process groups for which that of the job's init is a substitute.
//!
//! A process in a tree gets its session from the root. An orphan in a group of its own has no root.

use alloc::collections::VecDeque;

use kapi::{keyed::Keyed, task::Task, Result};
use netproto::GlobalPid;

use crate::job::{self, Tables};

/// The kernel has no event for the end of a group, so the oldest entries make room.
const LEN_MAX: usize = 1024;

static SESSIONS: Keyed<VecDeque<(GlobalPid, u32)>> = Keyed::new(VecDeque::new());

pub(crate) fn is_in_substitute(task: &Task) -> bool {
    task.session() <= ckpt::tree::INIT.0
}

pub(crate) fn note(group: GlobalPid, session: u32) -> Result {
    let mut tables = job::lock()?;
    let known = &mut tables[&SESSIONS];
    known.retain(|(it, _)| *it != group);
    if session > ckpt::tree::INIT.0 {
        known.truncate(LEN_MAX - 1);
        known.try_reserve(1)?;
        known.push_front((group, session));
    }
    Ok(())
}

pub(crate) fn of(group: GlobalPid) -> Option<u32> {
    job::lock().ok()?[&SESSIONS].iter().find(|(it, _)| *it == group).map(|(_, session)| *session)
}

/// Frees this module's table at unload.
pub(crate) fn clear(tables: &mut Tables) {
    tables[&SESSIONS] = VecDeque::new();
}
