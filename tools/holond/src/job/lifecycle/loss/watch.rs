//! What this node keeps in memory about losses and orphans.

use parking_lot::{Condvar, Mutex};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Default)]
pub(crate) struct Watch {
    /// Held while a file of unreported losses is read or changed.
    pub(super) files: Mutex<()>,
    /// The jobs whose losses a thread is reporting.
    pub(super) reporting: Mutex<BTreeSet<u32>>,
    /// The jobs whose processes may have left this node. The others need no `CollectLosses`.
    pub(super) spread: Mutex<BTreeSet<u32>>,
    pub(super) orphans: Orphans,
}

/// What this node has told the homes of its guests.
#[derive(Default)]
pub(super) struct Orphans {
    pub(super) state: Mutex<State>,
    /// Ends the pause before the next search.
    pub(super) hurry: Condvar,
    /// For each job, held from a search until the home has its result, which keeps them in order.
    pub(super) turns: crate::host::turns::Turns,
}

#[derive(Default)]
pub(super) struct State {
    /// The jobs that may have gained an orphan.
    pub(super) due: BTreeSet<u32>,
    /// The jobs whose home may list orphans on this node, and which, if that is known.
    pub(super) told: BTreeMap<u32, Option<Vec<u32>>>,
    pub(super) has_thread: bool,
    /// Whether the next search is not to wait.
    pub(super) is_urgent: bool,
}
