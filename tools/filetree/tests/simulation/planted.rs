//! Mistakes that show that the simulation would find them.

use crate::disk::{Disk, Id};
use crate::tree::{resolve, STORE, TOP};
use holon_filetree::fs::Bug;
use holon_filetree::Kind;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Planted {
    /// The library takes a wrong branch.
    Library(Bug),
    // The others leave out the library's syncs of one kind.
    UnsyncedJournal,
    UnsyncedStoreNames,
    UnsyncedTopNames,
    UnsyncedVolume,
}

impl Planted {
    pub(crate) fn skips_sync(self, disk: &Disk, id: Id, is_whole: bool) -> bool {
        let is_in = |path, kind| {
            let is_below = resolve(disk, path).is_some_and(|outer| disk.contains(outer, id));
            !is_whole && is_below && disk.inodes[id].kind == kind
        };
        match self {
            Self::Library(_) => false,
            Self::UnsyncedJournal => is_in(STORE, Kind::File),
            Self::UnsyncedStoreNames => is_in(STORE, Kind::Directory),
            Self::UnsyncedTopNames => is_in(TOP, Kind::Directory),
            Self::UnsyncedVolume => is_whole,
        }
    }
}
