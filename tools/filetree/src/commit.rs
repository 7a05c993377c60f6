//! Carries out a journal, or else undoes it. Recovery runs the same code, from the phase that was
//! recorded last.

use crate::change::{Outcome, Problem};
use crate::earlier::{self, Earlier};
use crate::entry::{damaged, Entry, JOURNAL, PROGRESS, UNDO, UNDONE};
use crate::error::{Context, Result};
use crate::fs::{Access, Bug, Fs, Stat};
use crate::inode;
use crate::journal::{log_name, Description, Journal, Move, Phase, Progress};
use crate::patch::{self, Patched};
use crate::site::Site;
use crate::swap::{self, settle, Verdict, CONFLICT};
use crate::transaction::Applied;
use crate::tree::{found, is_locked, UNLOCKED};
use std::collections::{HashMap, HashSet};
use std::io;
use std::path::Path;

pub(crate) struct Commit<F: Fs> {
    pub(crate) site: Site<F>,
    pub(crate) journal: Journal,
    pub(crate) progress: Progress,
    /// If so, [`Phase::Done`] means that it has been undone.
    pub(crate) goes_back: bool,
    pub(crate) earlier: Option<Earlier>,
}

/// Records the first problem of an entry, or fails if a retry could succeed.
pub(crate) fn note(
    progress: &mut Progress,
    top: &Path,
    path: &Path,
    verdict: Verdict,
) -> Result<()> {
    if let Some(problem) = settle(verdict).context("update", &top.join(path))? {
        progress.problems.entry(path.into()).or_insert(problem);
    }
    Ok(())
}

/// The name of an entry's progress, if its commit has begun.
pub(crate) fn progress_name<F: Fs>(entry: &Entry<F>) -> io::Result<Option<&'static str>> {
    for name in [UNDONE, UNDO, PROGRESS] {
        if entry.directory.stat(name)?.is_some() {
            return Ok(Some(name));
        }
    }
    Ok(None)
}

/// Whether a recovery of this entry may still undo something.
pub(crate) fn can_go_back<F: Fs>(entry: &Entry<F>) -> io::Result<bool> {
    Ok(match progress_name(entry)? {
        Some(PROGRESS) if !entry.is_earlier()? => {
            entry.read::<Progress>(PROGRESS)?.is_some_and(|it| it.phase < Phase::Done)
        }
        name => name == Some(UNDO),
    })
}

impl<F: Fs> Commit<F> {
    /// Reads the records of an interrupted commit, whose progress has this name.
    pub(crate) fn load(site: Site<F>, name: &str) -> io::Result<Self> {
        let (entry, areas) = (&site.entry, site.area_count());
        let records = match entry.is_earlier()? {
            true => earlier::read(entry, areas)?,
            false => entry.read(JOURNAL)?.zip(entry.read(name)?).map(|it| (it.0, it.1, None)),
        };
        let records = records.filter(|it| it.0.is_valid(areas));
        let (journal, mut progress, earlier) = records.ok_or_else(|| damaged(JOURNAL))?;
        match name {
            UNDO => progress.phase = progress.phase.min(Phase::Describe),
            UNDONE => progress.phase = Phase::Done,
            _ => {}
        }
        Ok(Self { site, journal, progress, goes_back: name != PROGRESS, earlier })
    }

    pub(crate) fn run(mut self, is_repeated: bool) -> Result<Applied<F>> {
        self.site.unguarded.extend(self.journal.staying(&self.progress.problems));
        if self.progress.phase < Phase::Done {
            match self.earlier.take() {
                Some(mut it) => {
                    earlier::complete(&mut self, &mut it).map(|()| self.earlier = Some(it))?
                }
                None if self.site.fs.has_bug(Bug::ForwardOnly) => self.advance(is_repeated)?,
                None => {
                    if let Err(error) = self.advance_or_undo(is_repeated) {
                        if self.goes_back && self.progress.phase == Phase::Done {
                            // The first error says more, and recovery deletes what this cannot.
                            let _ = self.finish(&mut Outcome::default());
                        }
                        return Err(error);
                    }
                }
            }
        }
        let mut outcome = self.journal.outcome(&self.progress.problems);
        if self.goes_back {
            let Outcome { problems, withheld, .. } = outcome;
            outcome = Outcome { problems, withheld, ..Outcome::default() };
        }
        Ok(Applied { commit: Some(self), outcome })
    }

    /// The caller of an all-or-nothing commit has kept the source of the changes, and may have
    /// discarded it since. So recovery never completes one.
    fn advance_or_undo(&mut self, is_repeated: bool) -> Result<()> {
        let goes_on = !(self.goes_back || is_repeated && self.journal.is_all_or_nothing);
        let result = if goes_on { self.advance(is_repeated) } else { Ok(()) };
        if result.is_ok() && self.progress.phase == Phase::Done {
            return Ok(());
        }
        let undone = self.undo().map_err(|error| match &result {
            Ok(()) => error,
            Err(first) => io::Error::new(error.kind(), format!("{error}; before that: {first}")),
        });
        undone.context("undo the unfinished update of", &self.site.path).and(result)
    }

    /// Stops before [`Phase::Done`] if an all-or-nothing commit has a problem.
    fn advance(&mut self, mut is_repeated: bool) -> Result<()> {
        self.unlock().context("change the modes in", &self.site.path)?;
        let is_planted = self.site.fs.has_bug(Bug::ForwardOnly);
        while self.progress.phase < Phase::Done {
            match self.progress.phase {
                Phase::Patch if is_planted => {
                    self.move_all().and_then(|()| self.patch(is_repeated))?
                }
                Phase::Patch => self.patch(is_repeated)?,
                Phase::Move => self.move_all()?,
                Phase::Describe | Phase::Done => self.describe_all()?,
            }
            if self.progress.problems.values().any(|it| is_fatal(&self.journal, it)) && !is_planted
            {
                return Ok(());
            }
            self.site.unsynced.sync().context("sync", &self.site.path)?;
            self.progress.phase = self.journal.phase_after(Some(self.progress.phase));
            let written = self.site.entry.write(PROGRESS, &self.progress);
            written.context("write the journal for", &self.site.path)?;
            is_repeated = false;
        }
        Ok(())
    }

    /// The covers of release 0.3.0.
    pub(crate) fn covers(&self) -> impl Iterator<Item = &Move> {
        self.earlier.iter().flat_map(|it| it.covers.iter().flatten())
    }

    /// Makes read-only directories writable until they are described.
    pub(crate) fn unlock(&self) -> io::Result<()> {
        let Site { fs, top, .. } = &self.site;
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
            settle(unlock())?;
        }
        Ok(())
    }

    /// A name that a patched inode is to lose has the patched version by then.
    pub(crate) fn follow_patches(&mut self) {
        let Self { journal, progress, .. } = self;
        let patched = journal.patches.iter().zip(&progress.patched);
        let patched: HashMap<_, _> =
            patched.map(|(it, after)| ((it.area, it.old.identity), *after)).collect();
        for step in &mut journal.moves {
            let after = step.old.and_then(|old| *patched.get(&(step.area, old.identity))?);
            step.old = after.or(step.old);
        }
    }

    pub(crate) fn move_all(&mut self) -> Result<()> {
        self.follow_patches();
        let Self { site, journal, progress, .. } = self;
        // A file whose new name could not be made keeps its old one.
        let mut unplaced = HashSet::new();
        for round in journal.moves.chunk_by(|a, b| a.round == b.round) {
            // The search for writers may be older than the renames. If so, a repetition examines
            // what they have displaced.
            let fs = site.fs.clone();
            let again = std::iter::once_with(|| if fs.forget_writers() { round } else { &[] });
            let again = again.flatten().filter(|it| it.old.is_some_and(|it| !it.is_directory()));
            for step in round.iter().chain(again) {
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
                    site.unguarded.remove(&new.identity);
                    // A caller may accept a directory that stays, but not a result that is missing.
                    if *problem == Problem::NotEmpty {
                        *problem = Problem::Conflict;
                    }
                }
                if progress.problems.get(&step.path).is_some_and(|it| is_fatal(journal, it)) {
                    return Ok(());
                }
            }
            site.unsynced.sync().context("sync", &site.path)?;
        }
        Ok(())
    }

    fn patch(&mut self, is_repeated: bool) -> Result<()> {
        let Self { site, journal, progress, .. } = self;
        progress.patched.clear();
        let mut result = Ok(());
        for patch in &journal.patches {
            let path = site.path.join(&patch.paths[0]);
            if result.is_err() || journal.is_all_or_nothing && !progress.problems.is_empty() {
                if !is_repeated && journal.is_all_or_nothing {
                    // Otherwise its old bytes are written again, which does no harm.
                    let _ = site.remove_own_log(patch.data);
                }
                continue;
            }
            let has_problem = patch.paths.iter().any(|it| progress.problems.contains_key(it));
            let mut run = || {
                let patched = match site.open_log(&log_name(patch.data))? {
                    old @ Some(_) if !has_problem => {
                        patch::run(site, (patch, &[]), old, is_repeated)?
                    }
                    _ => Patched::Untouched(Problem::Conflict),
                };
                match patched {
                    Patched::Done(_) => {}
                    Patched::Untouched(_) if !is_repeated => site.remove_own_log(patch.data)?,
                    _ => site.close_log(patch.data)?,
                }
                Ok(patched)
            };
            match run().context("write", &path) {
                Ok(Patched::Done(after)) => progress.patched.push(Some(after)),
                Ok(Patched::Untouched(it) | Patched::Mixed(it)) => {
                    progress.patched.push(None);
                    patch
                        .paths
                        .iter()
                        .try_for_each(|at| note(progress, &path, at, Ok(Some(it))))?;
                }
                Err(error) => result = Err(error),
            }
        }
        result
    }

    pub(crate) fn describe_all(&mut self) -> Result<()> {
        let Self { site, journal, progress, .. } = self;
        for it in journal.descriptions.iter().rev() {
            if it.old.is_directory() || !progress.problems.contains_key(&it.path) {
                let verdict = describe(site, it);
                note(progress, &site.path, &it.path, verdict)?;
            }
        }
        Ok(())
    }
}

/// Whether a problem makes the whole commit go back.
fn is_fatal(journal: &Journal, problem: &Problem) -> bool {
    journal.is_all_or_nothing && *problem != Problem::NotEmpty
}

pub(crate) fn describe<F: Fs>(site: &mut Site<F>, description: &Description) -> Verdict {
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
