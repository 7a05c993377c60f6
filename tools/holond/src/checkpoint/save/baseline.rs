//! Keeps the snapshot of a tandem job's checkpoint until the next one, for which the module then
//! returns only the pages that have changed.

use super::room::Watch;
use crate::kernel::save::Saving;
use holon_checkpoint_file::Content;

/// The snapshot is freed if memory becomes short or this is dropped.
pub(super) struct Baseline {
    pub(super) saving: Saving,
    pub(super) watch: Watch,
    /// Where the file has the content of the snapshot.
    pub(super) memory: Vec<Content>,
}

impl Baseline {
    /// Returns `None` if the snapshot has been freed.
    pub(super) fn take(self) -> Option<(Saving, Vec<Content>)> {
        self.watch.end().then_some((self.saving, self.memory))
    }
}
