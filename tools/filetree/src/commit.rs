//! Carries out a journal. Recovery runs the same code, from the phase that was recorded last.

use crate::change::Problem;
use crate::entry::PROGRESS;
use crate::error::{Context, Result};
use crate::fs::{Access, Fs, Stat};
use crate::journal::{Description, Journal, Phase, Progress};
use crate::site::Site;
use crate::swap::{self, settle, Verdict, CONFLICT};
use crate::transaction::Applied;
use crate::tree::{found, is_locked, UNLOCKED};
use crate::{inode, patch};
use std::collections::HashSet;
use std::path::Path;

pub(crate) struct Commit<F: Fs> {
    pub(crate) site: Site<F>,
    pub(crate) journal: Journal,
    pub(crate) progress: Progress,
}

/// Records the first problem of an entry, or fails if a retry could succeed.
fn note(progress: &mut Progress, top: &Path, path: &Path, verdict: Verdict) -> Result<()> {
    if let Some(problem) = settle(verdict).context("update", &top.join(path))? {
        progress.problems.entry(path.into()).or_insert(problem);
    }
    Ok(())
}

impl<F: Fs> Commit<F> {
    pub(crate) fn run(mut self, mut is_repeated: bool) -> Result<Applied<F>> {
        if self.progress.phase < Phase::Done {
            self.unlock()?;
        }
        while self.progress.phase < Phase::Done {
            match self.progress.phase {
                Phase::Move => self.move_all()?,
                Phase::Cover => self.cover()?,
                Phase::Patch => self.patch(is_repeated)?,
                Phase::Describe | Phase::Done => self.describe()?,
            }
            self.sync()?;
            let later = Phase::ALL.into_iter().filter(|it| *it > self.progress.phase);
            self.progress.phase = later.filter(|it| self.has(*it)).min().unwrap_or(Phase::Done);
            let written = self.site.entry.write(PROGRESS, &self.progress);
            written.context("write the journal for", &self.site.path)?;
            is_repeated = false;
        }
        let outcome = self.journal.outcome(&self.progress.problems);
        Ok(Applied { commit: Some(self), outcome })
    }

    fn has(&self, phase: Phase) -> bool {
        let has_covers = self.journal.covers().next().is_some();
        match phase {
            Phase::Cover => has_covers,
            Phase::Patch => !self.journal.patches.is_empty(),
            Phase::Describe => has_covers || !self.journal.descriptions.is_empty(),
            Phase::Move | Phase::Done => true,
        }
    }

    fn sync(&mut self) -> Result<()> {
        self.site.unsynced.sync().context("sync", &self.site.path)
    }

    /// Makes read-only directories writable until they are described.
    fn unlock(&self) -> Result<()> {
        let Site { fs, top, path, .. } = &self.site;
        for it in self.journal.descriptions.iter().filter(|it| it.old.is_directory()) {
            let unlock = || {
                let directory = top.directory(&it.path)?;
                let stat = directory.own_stat()?;
                let is_restored = it.attributes.is_some() || stat.mode == it.old.mode;
                if stat.is_like(&it.old) && is_locked(fs, &stat) && is_restored {
                    fs.set_mode(&directory.handle, stat.mode | UNLOCKED)?;
                }
                Ok(None)
            };
            // If it stays locked, the steps in it are refused.
            settle(unlock()).context("change the mode of", &path.join(&it.path))?;
        }
        Ok(())
    }

    fn move_all(&mut self) -> Result<()> {
        let Self { site, journal, progress } = self;
        // A file whose new name could not be made keeps its old one.
        let mut unplaced = HashSet::new();
        for round in journal.moves.chunk_by(|a, b| a.round == b.round) {
            for step in round {
                let is_needed =
                    |old: Stat| step.new.is_none() && unplaced.contains(&(step.area, old.identity));
                if !progress.problems.contains_key(&step.path) {
                    let verdict = match step.old.is_some_and(is_needed) {
                        true => CONFLICT,
                        false => swap::run(site, step),
                    };
                    note(progress, &site.path, &step.path, verdict)?;
                }
                if let Some((new, problem)) = step.new.zip(progress.problems.get_mut(&step.path)) {
                    unplaced.insert((step.area, new.identity));
                    // A caller may accept a directory that stays, but not a result that is missing.
                    if *problem == Problem::NotEmpty {
                        *problem = Problem::Conflict;
                    }
                }
            }
            site.unsynced.sync().context("sync", &site.path)?;
        }
        Ok(())
    }

    fn cover(&mut self) -> Result<()> {
        let Self { site, journal, progress } = self;
        for step in journal.covers() {
            if !progress.problems.contains_key(&step.path) {
                let verdict = match settle(swap::run(site, step)) {
                    // The user may write to the file, but not to its directory.
                    Ok(Some(Problem::Refused(_))) => continue,
                    verdict => verdict,
                };
                progress.covered.extend(matches!(verdict, Ok(None)).then_some(step.slot));
                note(progress, &site.path, &step.path, verdict)?;
            }
        }
        Ok(())
    }

    fn patch(&mut self, is_repeated: bool) -> Result<()> {
        let Self { site, journal, progress } = self;
        for patch in &journal.patches {
            let path = site.path.join(&patch.paths[0]);
            let verdict = match patch.paths.iter().any(|it| progress.problems.contains_key(it)) {
                true => CONFLICT,
                false => patch::run(site, patch, is_repeated).context("write", &path)?,
            };
            let problem = settle(verdict).context("write", &path)?;
            patch.paths.iter().try_for_each(|it| note(progress, &site.path, it, Ok(problem)))?;
        }
        Ok(())
    }

    fn describe(&mut self) -> Result<()> {
        let Self { site, journal, progress } = self;
        let covered: HashSet<_> = progress.covered.iter().copied().collect();
        for step in journal.covers().filter(|it| covered.contains(&it.slot)) {
            let verdict = swap::reverse(site, step);
            note(progress, &site.path, &step.path, verdict)?;
        }
        for it in journal.descriptions.iter().rev() {
            if it.old.is_directory() || !progress.problems.contains_key(&it.path) {
                let verdict = describe(site, it);
                note(progress, &site.path, &it.path, verdict)?;
            }
        }
        Ok(())
    }
}

fn describe<F: Fs>(site: &mut Site<F>, description: &Description) -> Verdict {
    let Description { path, old, attributes } = description;
    if old.is_directory() {
        // Another program may have made the directory first, or the transaction has removed it.
        let Some(directory) = found(site.top.directory(path))? else { return Ok(None) };
        let stat = directory.own_stat()?;
        if stat.is_like(old) {
            site.unsynced.add_directory(&directory)?;
            match attributes {
                Some(attributes) => inode::describe(&site.fs, &directory.handle, attributes)?,
                None if stat.mode == old.mode | UNLOCKED => {
                    site.fs.set_mode(&directory.handle, old.mode)?;
                }
                None => {}
            }
        }
        return Ok(None);
    }
    let Some(attributes) = attributes else { return Ok(None) };
    let (directory, name) = site.top.locate(path)?;
    let handle = directory.open(name, Access::Path)?;
    let stat = site.fs.stat(&handle)?;
    // Setting the time would hide another program's write.
    let is_unwritten = stat.modified == old.modified || Some(stat.modified) == attributes.modified;
    if (stat.identity, stat.len) != (old.identity, old.len) || !is_unwritten {
        return CONFLICT;
    }
    site.unsynced.add(&directory, name)?;
    inode::describe(&site.fs, &handle, attributes).map(|()| None)
}
