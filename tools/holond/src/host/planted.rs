//! Mistakes that the simulation of carried directories plants, to show that it would find them.
//! It has a process to itself. Only a test build can make one.

use parking_lot::Mutex;

/// A mistake in the handling of users' files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(not(test), allow(dead_code))]
pub(crate) enum Bug {
    /// A failed sync of the originals that a job has left counts as a success.
    IgnoreSyncError,
    /// The copy of a run that was lost or rolled back is deleted instead of kept.
    DeleteLostCopy,
    /// What a rollback displaces expires, although the restored run has not written it again.
    ExpireDisplaced,
    /// One of the transactions' own.
    Transaction(holon_filetree::fs::Bug),
}

static PLANTED: Mutex<Option<Bug>> = Mutex::new(None);

/// The mistake that the daemon is to make.
fn bug() -> Option<Bug> {
    cfg!(test).then(|| *PLANTED.lock()).flatten()
}

/// Whether the daemon is to make this mistake.
pub(crate) fn has_bug(wanted: Bug) -> bool {
    bug() == Some(wanted)
}

/// The mistake that the daemon's transactions are to make.
pub(crate) fn transaction_bug() -> Option<holon_filetree::fs::Bug> {
    match bug()? {
        Bug::Transaction(bug) => Some(bug),
        _ => None,
    }
}

/// Chooses the mistake for the whole process.
#[cfg(test)]
pub(crate) fn plant(bug: Option<Bug>) {
    *PLANTED.lock() = bug;
}
