//! One move between a name of the user's and a slot.
//!
//! A move decides by what it finds at the two names, so it can be repeated after a crash at any
//! point. It never deletes the last name of a file: whatever leaves the user's name is in the slot
//! afterwards. It examines that *after* the rename, and puts it back if another program has
//! changed it since the check.

use crate::change::Problem;
use crate::fs::{At, Bug, Fs, Rename, Stat};
use crate::journal::Move;
use crate::site::Site;
use crate::tree::{found, is_any, refusal, rename_new, stat_at};
use rustix::io::Errno;
use std::io::Result;

pub(crate) type Verdict = Result<Option<Problem>>;

pub(crate) const CONFLICT: Verdict = Ok(Some(Problem::Conflict));

/// Turns an error that would come again into a problem of the entry.
pub(crate) fn settle(verdict: Verdict) -> Verdict {
    let raced = [Errno::NOENT, Errno::EXIST, Errno::NOTDIR, Errno::ISDIR, Errno::NOTEMPTY];
    match verdict {
        Err(error) if is_any(&error, &raced) || is_any(&error, &[Errno::LOOP]) => CONFLICT,
        Err(error) => refusal(&error).map(|it| Some(Problem::Refused(it))).ok_or(error),
        verdict => verdict,
    }
}

pub(crate) fn run<F: Fs>(site: &mut Site<F>, step: &Move) -> Verdict {
    perform(site, step, false)
}

/// Puts an inode back at its name after its patch.
pub(crate) fn reverse<F: Fs>(site: &mut Site<F>, cover: &Move) -> Verdict {
    perform(site, &Move { old: cover.new, new: cover.old, ..cover.clone() }, true)
}

fn perform<F: Fs>(site: &mut Site<F>, step: &Move, is_patched: bool) -> Verdict {
    let area = site.area(step.area)?;
    let Some((parent, name)) = found(site.top.locate(&step.path))? else {
        return if step.new.is_none() { Ok(None) } else { CONFLICT };
    };
    site.unsynced.add_directory(&parent)?;
    site.unsynced.add_directory(&area)?;
    let (slot, spare) = (step.slot_name(), step.spare_name());
    let (name, slot, spare) = (parent.entry(name), area.entry(&slot), area.entry(&spare));
    let names = Names { fs: &site.fs, name, slot, spare };
    match (&step.old, &step.new) {
        (Some(old), Some(new)) => names.replace(old, new, is_patched),
        (None, Some(new)) => names.create(new),
        (Some(old), None) if old.is_directory() => names.remove_directory(old),
        (Some(old), None) => names.remove(old),
        (None, None) => Ok(None),
    }
}

fn is(found: Option<Stat>, wanted: &Stat) -> bool {
    found.is_some_and(|it| (it.identity, it.kind) == (wanted.identity, wanted.kind))
}

struct Names<'a, F: Fs> {
    fs: &'a F,
    name: At<'a, F>,
    slot: At<'a, F>,
    spare: At<'a, F>,
}

impl<F: Fs> Names<'_, F> {
    fn stat(&self, at: At<'_, F>) -> Result<Option<Stat>> {
        stat_at(self.fs, at)
    }

    fn create(&self, new: &Stat) -> Verdict {
        match self.stat(self.name)? {
            present if is(present, new) => Ok(None),
            Some(present) if present.is_directory() && new.is_directory() => Ok(None),
            None if is(self.stat(self.slot)?, new) => {
                rename_new(self.fs, self.slot, self.name).map(|()| None)
            }
            _ => CONFLICT,
        }
    }

    fn replace(&self, old: &Stat, new: &Stat, is_patched: bool) -> Verdict {
        self.end_exchange()?;
        if is(self.stat(self.slot)?, new) {
            if !self.stat(self.name)?.is_some_and(|it| it.is_like(old)) {
                return CONFLICT;
            }
            self.exchange()?;
        }
        if self.stat(self.slot)?.is_some_and(|it| it.is_like(old))
            || self.fs.has_bug(Bug::IgnoreRace)
        {
            return Ok(None);
        }
        // After a crash, the user may have gone on to work with the new version, which then stays.
        let present = self.stat(self.name)?;
        let is_unused = present.is_some_and(|it| it.is_like(new)) || is_patched && is(present, new);
        if is_unused && self.stat(self.slot)?.is_some() {
            self.exchange()?;
        }
        CONFLICT
    }

    fn remove(&self, old: &Stat) -> Verdict {
        if self.stat(self.slot)?.is_none() {
            match self.stat(self.name)? {
                None => return Ok(None),
                Some(present) if !present.is_like(old) => return CONFLICT,
                Some(_) => self.fs.rename(self.name, self.slot, Rename::Replace)?,
            }
        }
        if self.stat(self.slot)?.is_some_and(|it| it.is_like(old)) {
            return Ok(None);
        }
        rename_new(self.fs, self.slot, self.name).and(CONFLICT)
    }

    fn remove_directory(&self, old: &Stat) -> Verdict {
        if !is(self.stat(self.name)?, old) {
            return Ok(None);
        }
        match self.fs.remove_directory(self.name) {
            Err(it) if is_any(&it, &[Errno::NOTEMPTY, Errno::EXIST]) => Ok(Some(Problem::NotEmpty)),
            removed => removed.map(|()| None),
        }
    }

    /// Without `RENAME_EXCHANGE`, the name is absent for a moment. Renaming over it instead would
    /// destroy a file that another program has just put there.
    fn exchange(&self) -> Result<()> {
        match self.fs.rename(self.slot, self.name, Rename::Exchange) {
            Err(error) if is_any(&error, &[Errno::INVAL]) => {}
            exchanged => return exchanged,
        }
        if self.stat(self.spare)?.is_some() {
            return Err(Errno::EXIST.into());
        }
        self.fs.rename(self.name, self.spare, Rename::Replace)?;
        let placed = rename_new(self.fs, self.slot, self.name);
        self.end_exchange().and(placed)
    }

    /// Completes or undoes an exchange by three renames. If another program has taken the name
    /// meanwhile, the spare stays, and is kept like any previous version.
    fn end_exchange(&self) -> Result<()> {
        let Some(spare) = self.stat(self.spare)? else { return Ok(()) };
        match (self.stat(self.slot)?, self.stat(self.name)?) {
            (None, _) => self.fs.rename(self.spare, self.slot, Rename::Replace),
            (Some(_), None) => rename_new(self.fs, self.spare, self.name),
            // A rename by `link` and `unlink` was interrupted.
            (Some(slot), name) if is(name, &slot) => {
                self.fs.rename(self.spare, self.slot, Rename::Replace)
            }
            (Some(_), name) if is(name, &spare) => self.fs.unlink(self.spare),
            (Some(_), _) => Ok(()),
        }
    }
}
