//! Takes back a commit that has not ended. Like its steps, this decides by what it finds, so it can
//! be repeated from any point.
//!
//! An entry that another program has changed or opened since stays as it is. Its old version then
//! remains in its slot or in the undo log, and is kept like any that was replaced.

use crate::commit::{describe, Commit};
use crate::entry::{PROGRESS, UNDO, UNDONE};
use crate::fs::{Access, Fs, Stat};
use crate::journal::{log_name, Description, Move, Phase};
use crate::site::Site;
use crate::swap::{self, settle, Verdict};
use crate::tree::{found, UNLOCKED};
use crate::{inode, patch};
use std::collections::{HashMap, HashSet};
use std::io::Result;

impl<F: Fs> Commit<F> {
    /// Records that the commit goes back, undoes it, and records that. Neither record needs space.
    pub(crate) fn undo(&mut self) -> Result<()> {
        self.progress.phase = self.progress.phase.min(Phase::Describe);
        self.site.sync_all()?;
        let is_first = !self.goes_back;
        if is_first {
            self.spare_edited()?;
            self.site.entry.rename(PROGRESS, UNDO)?;
            self.goes_back = true;
        }
        self.follow_patches();
        self.unlock()?;
        if self.progress.phase > Phase::Patch {
            self.undo_moves()?;
        }
        self.undo_patches(is_first)?;
        self.undo_directories()?;
        self.site.unsynced.sync()?;
        // A later transaction may write the same bytes, which must not be taken back.
        self.site.entry.rename(UNDO, UNDONE)?;
        self.progress.phase = Phase::Done;
        Ok(())
    }

    /// Finds the patched files that have been changed since. Their times tell, until the undoing
    /// begins.
    fn spare_edited(&mut self) -> Result<()> {
        let Self { site, journal, progress, .. } = self;
        let patched = progress.patched.iter().filter(|_| progress.phase > Phase::Patch);
        for (patch, after) in journal.patches.iter().zip(patched) {
            let is_same = |stat: &Stat| after.is_some_and(|it| it.is_like(stat));
            let mut places = Vec::new();
            settle(patch::places(site, patch, &[]).map(|it| places = it).map(|()| None))?;
            if !places.iter().flatten().any(|it| is_same(&it.2)) {
                site.close_log(patch.data)?;
            }
        }
        site.unsynced.sync()
    }

    fn undo_moves(&mut self) -> Result<()> {
        let Self { site, journal, progress, .. } = self;
        site.fs.forget_writers();
        let linked: HashMap<_, _> = journal.linked.iter().map(|it| (it.0, &it.1)).collect();
        let displacing = journal.moves.iter().filter(|it| it.old.is_some());
        let displacing: HashMap<_, _> = displacing.map(|it| (&it.path, it)).collect();
        // The user may have made the same rename, so that the new name is the only one.
        let undo = |site: &mut Site<F>, step: &Move| {
            let source = step.new.and_then(|it| Some((it.identity, *linked.get(&it.identity)?)));
            let Some((identity, source)) = source else { return swap::undo(site, step, false) };
            let is_there = |stat: Option<Stat>| stat.is_some_and(|it| it.identity == identity);
            let slot = displacing.get(source).map(|it| site.area(it.area)?.stat(it.slot_name()));
            match is_there(slot.transpose()?.flatten()) || is_there(site.top.stat(source)?) {
                true => swap::undo(site, step, true),
                false => Ok(None),
            }
        };
        let is_linked = |step: &Move| step.new.is_some_and(|it| linked.contains_key(&it.identity));
        for step in journal.moves.iter().filter(|it| !is_linked(it)) {
            settle(swap::bring_back_used(site, step))?;
        }
        if progress.phase == Phase::Describe {
            for it in journal.before.iter().filter(|it| !it.old.is_directory()) {
                settle(describe(site, it))?;
            }
        }
        site.unsynced.sync()?;
        let directories = journal.before.iter().filter(|it| it.old.is_directory());
        let directories: HashMap<_, _> = directories.map(|it| (&it.path, it)).collect();
        for round in journal.moves.chunk_by(|a, b| a.round == b.round).rev() {
            for step in round.iter().rev() {
                settle(match directories.get(&step.path).filter(|_| step.removes_directory()) {
                    Some(directory) => remake(site, step, directory),
                    None => undo(site, step),
                })?;
            }
            site.unsynced.sync()?;
        }
        Ok(())
    }

    fn undo_patches(&mut self, is_first: bool) -> Result<()> {
        let Self { site, journal, .. } = self;
        let mut restored = Vec::new();
        for patch in journal.patches.iter().rev() {
            if let Some(old) = site.open_log(&log_name(patch.data))? {
                let result = patch::take_back(site, patch, &old, is_first);
                restored.extend(matches!(result, Ok(true)).then_some(patch.data));
                settle(result.map(|_| None))?;
            }
        }
        site.unsynced.sync()?;
        restored.into_iter().try_for_each(|it| site.remove_own_log(it))
    }

    /// Restores the attributes of directories, or only the modes of those that were unlocked.
    fn undo_directories(&mut self) -> Result<()> {
        let Self { site, journal, progress, .. } = self;
        // A new one stays if another program has put something into it.
        let new = journal.moves.iter().filter(|it| it.new.is_some_and(|it| it.is_directory()));
        let new: HashSet<_> = new.map(|it| &it.path).collect();
        for it in journal.descriptions.iter().rev().filter(|it| new.contains(&it.path)) {
            settle(describe(site, it))?;
        }
        let removed = journal.moves.iter().filter(|it| it.removes_directory());
        let removed: HashSet<_> = removed.map(|it| &it.path).collect();
        for it in journal.before.iter().rev().filter(|it| it.old.is_directory()) {
            let mut undo = || {
                let present = site.top.stat(&it.path)?.filter(Stat::is_directory);
                let is_removed = removed.contains(&it.path);
                let remade = present.filter(|_| is_removed).map(|it| it.identity);
                let old = Stat { identity: remade.unwrap_or(it.old.identity), ..it.old };
                let is_described = progress.phase == Phase::Describe && !is_removed;
                let attributes = it.attributes.clone().filter(|_| is_described);
                describe(site, &Description { path: it.path.clone(), old, attributes })
            };
            settle(undo())?;
        }
        Ok(())
    }
}

/// Makes a directory again that has been removed. It stays unlocked until its entries are back.
fn remake<F: Fs>(site: &mut Site<F>, step: &Move, directory: &Description) -> Verdict {
    let Some(mut attributes) = directory.attributes.clone() else { return Ok(None) };
    if found(site.top.locate(&step.path))?.is_none() || site.top.stat(&step.path)?.is_some() {
        return Ok(None);
    }
    let area = site.area(step.area)?;
    site.unsynced.add_directory(&area)?;
    let made = area.make(step.slot_name())?;
    site.unsynced.add_directory(&made)?;
    attributes.mode |= UNLOCKED;
    settle(inode::describe(&site.fs, &*made.open("", Access::Path)?, &attributes).map(|()| None))?;
    site.unsynced.sync()?;
    swap::run(site, &Move { old: None, new: Some(made.own_stat()?), ..step.clone() })
}
