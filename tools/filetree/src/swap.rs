//! One move between a name of the user's and a slot.
//!
//! A move decides by what it finds at the two names, so it can be repeated after a crash at any
//! point. It never deletes the last name of a file: whatever leaves the user's name is in the slot
//! afterwards. It examines that *after* the rename, and puts it back if another program has
//! changed it since the check, or has it open for writing.

use crate::change::Problem;
use crate::fs::{Access, At, Bug, Fs, Rename, Stat};
use crate::journal::Move;
use crate::site::Site;
use crate::tree::{found, is_any, refusal, rename_new, stat_at};
use rustix::io::Errno;
use std::io::{Error, Result};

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
    perform(site, step, |names| names.forward(step))
}

/// Puts an inode back at the name that a cover of release 0.3.0 has taken during its patch.
pub(crate) fn uncover<F: Fs>(site: &mut Site<F>, cover: &Move) -> Verdict {
    let Some((old, new)) = cover.new.zip(cover.old) else { return Ok(None) };
    perform(site, cover, |names| names.replace(&old, &new, true))
}

/// Takes a move back, if it was made. With `is_linked`, the new entry is only a further name of a
/// file that has, or gets back, its old one.
pub(crate) fn undo<F: Fs>(site: &mut Site<F>, step: &Move, is_linked: bool) -> Verdict {
    perform(site, step, |names| names.undo(step, is_linked))
}

/// Makes a move whose new version is in its slot, but no longer as it was staged. After a crash, a
/// directory can be there with its entries, or a file that was changed just before it was taken.
pub(crate) fn bring_back_used<F: Fs>(site: &mut Site<F>, step: &Move) -> Verdict {
    perform(site, step, |names| names.end_exchange().and_then(|()| names.bring_back_used(step)))
}

fn perform<F: Fs>(
    site: &mut Site<F>,
    step: &Move,
    work: impl FnOnce(&Names<'_, F>) -> Verdict,
) -> Verdict {
    let area = site.area(step.area)?;
    let Some((parent, name)) = found(site.top.locate(&step.path))? else {
        return if step.new.is_none() { Ok(None) } else { CONFLICT };
    };
    site.unsynced.add_directory(&parent)?;
    site.unsynced.add_directory(&area)?;
    let (slot, spare) = (step.slot_name(), step.spare_name());
    let (name, slot, spare) = (parent.entry(name), area.entry(&slot), area.entry(&spare));
    work(&Names { site, fs: &site.fs, name, slot, spare })
}

fn is(found: Option<Stat>, wanted: &Stat) -> bool {
    found.is_some_and(|it| (it.identity, it.kind) == (wanted.identity, wanted.kind))
}

struct Names<'a, F: Fs> {
    site: &'a Site<F>,
    fs: &'a F,
    name: At<'a, F>,
    slot: At<'a, F>,
    spare: At<'a, F>,
}

impl<F: Fs> Names<'_, F> {
    fn stat(&self, at: At<'_, F>) -> Result<Option<Stat>> {
        stat_at(self.fs, at)
    }

    /// Why an entry may not lose its name, if it is not this version or has a writer.
    fn obstacle(&self, at: At<'_, F>, version: &Stat) -> Verdict {
        if !self.stat(at)?.is_some_and(|it| it.is_like(version)) {
            return CONFLICT;
        }
        Ok((self.site.guards(version) && self.fs.has_writer(at)?).then_some(Problem::InUse))
    }

    fn forward(&self, step: &Move) -> Verdict {
        match (&step.old, &step.new) {
            (Some(old), Some(new)) => self.replace(old, new, false),
            (None, Some(new)) => self.create(new),
            (Some(old), None) if old.is_directory() => self.remove_directory(old),
            (Some(old), None) => self.remove(old),
            (None, None) => Ok(None),
        }
    }

    /// Whether an entry is a new version that nobody has used.
    fn is_unused(&self, at: At<'_, F>, new: &Stat) -> Result<bool> {
        let is_empty =
            || Ok::<_, Error>(self.fs.list(&self.fs.open(at, Access::Path)?)?.is_empty());
        Ok(self.obstacle(at, new)?.is_none() && (!new.is_directory() || is_empty()?))
    }

    fn bring_back_used(&self, step: &Move) -> Verdict {
        match &step.new {
            Some(new) if is(self.stat(self.slot)?, new) && !self.is_unused(self.slot, new)? => {
                self.forward(step)
            }
            _ => Ok(None),
        }
    }

    fn undo(&self, step: &Move, is_linked: bool) -> Verdict {
        self.end_exchange()?;
        let (slot, present) = (self.stat(self.slot)?, self.stat(self.name)?);
        // A rename by `link` and `unlink` was interrupted.
        let is_twice = slot.is_some_and(|it| !it.is_directory() && is(present, &it));
        let Some(new) = &step.new else {
            return match slot {
                Some(_) if is_twice => self.fs.unlink(self.slot).map(|()| None),
                Some(_) => rename_new(self.fs, self.slot, self.name).map(|()| None),
                None => Ok(None),
            };
        };
        if !(is_linked && is(present, new) || self.is_unused(self.name, new)?) {
            return Ok(None);
        }
        match (step.old, slot) {
            (Some(_), Some(_)) if !is_twice => self.exchange()?,
            (Some(_), _) => return Ok(None),
            (None, _) if new.is_directory() => return self.remove_directory(new),
            (None, Some(_)) if !is_twice => return Ok(None),
            (None, _) => {
                if is_twice {
                    self.fs.unlink(self.slot)?;
                }
                self.fs.rename(self.name, self.slot, Rename::Replace)?;
            }
        }
        // Another program may have changed or replaced it since the look.
        match self.stat(self.slot)? {
            Some(taken)
                if !is(Some(taken), new) || !is_linked && !self.is_unused(self.slot, new)? =>
            {
                self.forward(&Move { new: Some(taken), ..step.clone() })
            }
            _ => Ok(None),
        }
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
            if let Some(problem) = self.obstacle(self.name, old)? {
                return Ok(Some(problem));
            }
            self.exchange()?;
        }
        let problem = self.obstacle(self.slot, old)?;
        if problem.is_none() || self.fs.has_bug(Bug::IgnoreRace) {
            return Ok(None);
        }
        // After a crash, the user may have gone on to work with the new version, which then stays.
        let is_unused = self.obstacle(self.name, new)?.is_none()
            || is_patched && is(self.stat(self.name)?, new);
        if is_unused && self.stat(self.slot)?.is_some() {
            self.exchange()?;
        }
        Ok(problem)
    }

    fn remove(&self, old: &Stat) -> Verdict {
        if self.stat(self.slot)?.is_none() {
            if self.stat(self.name)?.is_none() {
                return Ok(None);
            }
            match self.obstacle(self.name, old)? {
                None => self.fs.rename(self.name, self.slot, Rename::Replace)?,
                problem => return Ok(problem),
            }
        }
        match self.obstacle(self.slot, old)? {
            None => Ok(None),
            problem => rename_new(self.fs, self.slot, self.name).and(Ok(problem)),
        }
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
