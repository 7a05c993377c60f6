//! Keeps the versions that were displaced on a guess from expiring.
//!
//! After a restore, nothing tells for sure whether a changed file is the lost run's or the user's,
//! and even the lost run's may be the only form of the user's data.

use crate::entry::{Entry, Info, Origin, Version, INFO};
use crate::error::Result;
use crate::fs::{Access, Fs, Kind};
use crate::inode;
use crate::store::{Kept, Retention, Store};
use crate::tree::Tree;
use std::io;

impl Origin {
    /// The label of a rollback.
    pub const ROLLBACK: &str = "rollback";
    /// The label of a write-back that may replace changes since the job's checkpoint.
    pub const AFTER_RESTORE: &str = "write-back after a restore";
    /// The label of the copy in which a lost run has worked.
    pub const LOST_RUN: &str = "lost run";
    /// The label of a commit that has gone back, but could not restore every old version.
    const PARTLY_UNDONE: &str = "partly undone update";

    /// Whether its versions stay until they are freed, or all of them have been written again. The
    /// label decides, because that is stored before anything is displaced.
    pub fn is_held(&self) -> bool {
        [Self::ROLLBACK, Self::AFTER_RESTORE, Self::LOST_RUN, Self::PARTLY_UNDONE]
            .contains(&&*self.label)
    }
}

impl<F: Fs> Entry<F> {
    /// Holds what going back has left. Nobody wanted it replaced, and its file may be half edited.
    pub(crate) fn hold_undone(&self) -> io::Result<()> {
        let info = self.read::<Info>(INFO)?.filter(|it| !it.origin.is_held());
        let Some(mut info) = info else { return Ok(()) };
        info.origin.label = Origin::PARTLY_UNDONE.into();
        self.write(INFO, &info)
    }
}

impl<F: Fs> Store<F> {
    /// The entries to which a retention applies, the oldest first.
    pub(crate) fn expirable(&self, retention: &Retention) -> Result<Vec<Kept>> {
        let (mut all, now) = (self.list()?, self.directory.fs.now().0);
        all.retain(|kept| {
            let age = now.saturating_sub(kept.time.0).try_into().unwrap_or(0);
            // An entry whose origin cannot be read may be held too.
            let Some(origin) = &kept.origin else { return kept.job.is_some() };
            !origin.is_held()
                || retention.age.as_secs() <= age && self.is_written_again(&kept.id, origin)
        });
        Ok(all)
    }

    fn is_written_again(&self, id: &str, origin: &Origin) -> bool {
        let top = Tree::at(&self.directory.fs, &origin.top);
        let (Ok(top), Ok(mut versions)) = (top, self.versions(id)) else { return false };
        // This is asked again and again, so it should fail early.
        versions.sort_by_key(|it| it.stat.len);
        versions.iter().all(|it| is_contained(it, &top).unwrap_or(false))
    }
}

/// Whether the entry at a version's path begins with all of its bytes, durably.
fn is_contained<F: Fs>(version: &Version<F>, top: &Tree<F>) -> io::Result<bool> {
    let Version { path, place: (store, kept), stat, .. } = version;
    if !top.stat(path)?.is_some_and(|it| it.kind == stat.kind && it.len >= stat.len) {
        return Ok(false);
    }
    let fs = &top.fs;
    if stat.kind != Kind::File {
        let ((one, name), (other, other_name)) = (store.locate(kept)?, top.locate(path)?);
        return Ok(stat.kind != Kind::Symlink
            || fs.read_link(one.entry(name))? == fs.read_link(other.entry(other_name))?);
    }
    let (old, new) = (store.open(kept, Access::Read)?, top.open(path, Access::Read)?);
    for block in inode::blocks(0..stat.len) {
        if inode::read_block(fs, &old, &block)? != inode::read_block(fs, &new, &block)? {
            return Ok(false);
        }
    }
    fs.sync(&new).map(|()| true)
}
