//! The interface of a transaction, from its beginning to its outcome.

use crate::change::{Change, Outcome, Staged};
use crate::commit::Commit;
use crate::entry::{Entry, Info, Origin, JOURNAL, PROGRESS};
use crate::error::{Context, Error, Result};
use crate::fs::{Bug, Fs, Identity, Kind, Real, Stat};
use crate::journal::{is_valid_path, Journal, Phase, Progress};
use crate::plan::{self, Planner};
use crate::site::Site;
use crate::staging::Staging;
use crate::store::Store;
use crate::tree::Tree;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};

/// How a transaction treats conflicts and appends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Options {
    /// Whether one problem prevents all changes, and recovery undoes an interrupted commit.
    pub is_all_or_nothing: bool,
    /// Whether the new versions that cannot be applied go to [`crate::names::CONFLICTS`].
    pub sets_aside: bool,
    /// Of a file of at least this length, an edit in place keeps only the bytes that it destroys,
    /// so an append keeps nothing.
    pub append_min: u64,
    /// Whether an edit that destroys bytes keeps the whole file nevertheless, or else fails.
    pub keeps_whole: bool,
}

impl Options {
    /// For a caller that keeps the source of the changes until all can be applied.
    pub fn all_or_nothing() -> Self {
        Self { is_all_or_nothing: true, sets_aside: false, append_min: 8 << 20, keeps_whole: false }
    }

    /// Applies what can be applied, and sets the rest aside.
    pub fn per_entry() -> Self {
        Self { is_all_or_nothing: false, sets_aside: true, ..Self::all_or_nothing() }
    }
}

/// Changes to one directory. Until its commit, nothing of the user's has changed.
///
/// If it is dropped, its staged files stay until [`Store::recover`] deletes them.
#[must_use]
pub struct Transaction<F: Fs = Real> {
    site: Site<F>,
    staging: Staging<F>,
    options: Options,
    withheld: Vec<PathBuf>,
    /// After a failed sync, Linux keeps the unwritten pages clean and readable, and the next sync
    /// succeeds. So no staged file is trusted after any error.
    is_poisoned: bool,
}

impl<F: Fs> Transaction<F> {
    /// Begins a transaction in the directory `origin.top`.
    pub fn begin(store: &Store<F>, origin: Origin, options: Options) -> Result<Self> {
        let (fs, path) = (&store.directory.fs, origin.top.clone());
        let top = Tree::at(fs, &path).context("open", &path)?;
        let identity = top.own_stat().context("examine", &path)?.identity;
        let info = Info { origin, time: fs.now(), identity };
        let entry = Entry::create(&store.directory, &info).context("write to", &store.path)?;
        let (site, staging) = (Site::new(top, &path, entry), Staging::new());
        Ok(Self { site, staging, options, withheld: Vec::new(), is_poisoned: false })
    }

    /// The present state of an entry.
    pub fn stat(&self, path: &Path) -> Result<Option<Stat>> {
        self.site.top.stat(path).context("examine", &self.site.path.join(path))
    }

    fn stage<T>(
        &mut self,
        path: &Path,
        work: impl FnOnce(&mut Staging<F>, &mut Site<F>) -> io::Result<Option<T>>,
    ) -> Result<T> {
        if self.is_poisoned {
            return Err(Error::Poisoned);
        }
        let result = work(&mut self.staging, &mut self.site);
        self.is_poisoned = result.is_err();
        let path = self.site.path.join(path);
        result.context("write the new version of", &path)?.ok_or(Error::Changed(path))
    }

    fn path_of(&self, staged: Staged) -> Result<PathBuf> {
        let content = self.staging.get(staged);
        content.map(|it| it.path.clone()).ok_or_else(|| Error::Invalid(self.site.path.clone()))
    }

    /// Stages an empty file on the file system of `path`.
    pub fn create(&mut self, path: &Path) -> Result<Staged> {
        if !is_valid_path(path) {
            return Err(Error::Invalid(self.site.path.join(path)));
        }
        self.stage(path, |staging, site| staging.create(site, path).map(Some))
    }

    /// Stages a new file with the content of `seed`, or fails with [`Error::Changed`] if that is
    /// not as `seen`. The transaction can go on after that error.
    pub fn create_from(&mut self, path: &Path, seed: &Path, seen: &Stat) -> Result<Staged> {
        let staged = self.create(path)?;
        self.stage(seed, |staging, site| staging.seed(site, staged, seed, seen))?;
        Ok(staged)
    }

    /// Stages a change of the file at `path` that keeps its inode. Each of its names that is to
    /// stay needs a [`crate::New::File`] with the result. It reads as the old content until it is
    /// written to.
    ///
    /// This is [`Transaction::create_from`] if the file system has no hard links, and so no lasting
    /// inode numbers, or if new versions are set aside, which takes all of their content. The
    /// result is also a new inode if the changes give it a further name.
    pub fn edit(&mut self, path: &Path, seen: &Stat) -> Result<Staged> {
        let staged = self.create(path)?;
        let is_new = self.options.sets_aside || self.site.fs.has_bug(Bug::IgnoreOpenFiles);
        self.stage(path, |staging, site| match !is_new && staging.has_links(site, staged)? {
            true => staging.base_on(site, staged, seen),
            false => staging.seed(site, staged, path, seen),
        })?;
        Ok(staged)
    }

    /// Writes to a staged file, which grows as needed. Pages of zeros become holes.
    pub fn write(&mut self, staged: Staged, offset: u64, bytes: &[u8]) -> Result<()> {
        let path = self.path_of(staged)?;
        self.stage(&path, |staging, site| staging.write(site, staged, offset, bytes).map(Some))
    }

    /// Makes a range of a staged file a hole. The length stays.
    pub fn zero(&mut self, staged: Staged, offset: u64, len: u64) -> Result<()> {
        let (path, range) = (self.path_of(staged)?, offset..offset.saturating_add(len));
        self.stage(&path, |staging, site| staging.zero(site, staged, range).map(Some))
    }

    /// Truncates or extends a staged file.
    pub fn set_len(&mut self, staged: Staged, len: u64) -> Result<()> {
        let path = self.path_of(staged)?;
        self.stage(&path, |staging, site| staging.set_len(site, staged, len).map(Some))
    }

    /// Fills `bytes` unless the staged file ends first, and returns how many were read.
    pub fn read(&mut self, staged: Staged, offset: u64, bytes: &mut [u8]) -> Result<usize> {
        let path = self.path_of(staged)?;
        self.stage(&path, |staging, site| staging.read(site, staged, offset, bytes))
    }

    /// Frees the space of a staged file that is no longer needed.
    pub fn discard(&mut self, staged: Staged) -> Result<()> {
        let path = self.path_of(staged)?;
        self.stage(&path, |staging, site| staging.discard(site, staged).map(Some))
    }

    /// Fails unless there is room for these further writes, and for their commit.
    pub fn check_room(&mut self, writes: impl Iterator<Item = (Staged, Range<u64>)>) -> Result<()> {
        self.stage("".as_ref(), |staging, site| staging.check_room(site, writes).map(|_| Some(())))
    }

    /// Lets the commit replace or remove a file that the caller has open, but does not write to.
    pub fn disregard_writers(&mut self, file: Identity) {
        self.site.unguarded.insert(file);
    }

    /// Does now what a commit would have to do for the files that are staged so far.
    pub fn sync(&mut self) -> Result<()> {
        let options = self.options;
        self.stage("".as_ref(), |staging, site| {
            staging.save_old(site, &options, false)?;
            sync_data(site).map(Some)
        })
    }

    /// Notes a result that the caller does not apply, so that the outcome is not complete.
    pub fn withhold(&mut self, path: PathBuf) {
        if !self.site.fs.has_bug(Bug::ForgetWithheld) {
            self.withheld.push(path);
        }
    }

    /// Deletes all that was staged.
    pub fn abort(self) -> Result<()> {
        let Self { mut site, staging, .. } = self;
        drop(staging);
        site.close().map(drop).context("delete the staged files in", &site.path)
    }

    /// [`Transaction::apply`], and then [`Applied::finish`].
    pub fn commit(self, changes: Vec<Change>) -> Result<Outcome> {
        Ok(self.apply(changes)?.finish())
    }

    /// Makes the changes, durably. They can be in any order, with one for each path.
    ///
    /// After an error, nothing has changed, unless undoing has failed too. [`Store::recover`] then
    /// leaves either no changes or all, and never makes further ones of an all-or-nothing commit.
    pub fn apply(mut self, changes: Vec<Change>) -> Result<Applied<F>> {
        let (journal, progress) = match self.prepare(changes) {
            Ok((Some(journal), progress)) => (journal, progress),
            Ok((None, Progress { problems, .. })) => {
                let (problems, withheld) = (problems.into_iter().collect(), self.withheld.clone());
                let leftover = self.abort().err().map(|it| it.to_string());
                let outcome = Outcome { problems, withheld, leftover, ..Outcome::default() };
                return Ok(Applied { commit: None, outcome });
            }
            Err(error) => {
                // The first error says more, and recovery deletes what this cannot.
                let _ = self.abort();
                return Err(error);
            }
        };
        if let Err(error) = self.site.entry.write(PROGRESS, &progress) {
            let error = Err(error).context("write the journal for", &self.site.path);
            // No step has been made, so this needs no undoing once the record is gone for good.
            let directory = &self.site.entry.directory;
            if directory.remove_own(PROGRESS).and_then(|()| directory.sync()).is_ok() {
                let _ = self.abort();
            }
            return error;
        }
        drop(self.staging);
        Commit { site: self.site, journal, progress, goes_back: false, earlier: None }.run(false)
    }

    /// Makes all durable that the commit needs. There is no journal if nothing is to be applied.
    fn prepare(&mut self, mut changes: Vec<Change>) -> Result<(Option<Journal>, Progress)> {
        changes.sort_by(|a, b| a.path.cmp(&b.path));
        if let Some(path) = plan::invalid(&changes, &self.staging) {
            return Err(Error::Invalid(self.site.path.join(path)));
        }
        let options = self.options;
        self.stage("".as_ref(), |staging, site| {
            plan::detach_renamed(site, staging, &changes)?;
            plan::append_to_open(site, staging, &changes)?;
            staging.save_old(site, &options, true).map(Some)
        })?;
        let planner = Planner::new(&mut self.site, &mut self.staging, &changes);
        let (journal, problems) = planner.plan(self.options)?;
        let phase = journal.as_ref().map_or(Phase::Done, |it| it.phase_after(None));
        let progress = Progress { phase, problems, patched: Vec::new() };
        let Some(mut journal) = journal else { return Ok((None, progress)) };
        journal.withheld.clone_from(&self.withheld);
        let site = &mut self.site;
        if site.fs.has_bug(Bug::DestroyFirst) {
            destroy(site, &mut journal);
        }
        sync_data(site).context("sync the new files in", &site.path)?;
        let written = site.record_areas().and_then(|()| site.entry.write(JOURNAL, &journal));
        written.context("write the journal for", &site.path)?;
        Ok((Some(journal), progress))
    }
}

fn sync_data<F: Fs>(site: &mut Site<F>) -> io::Result<()> {
    if site.fs.has_bug(Bug::UnsyncedData) {
        site.unsynced.forget();
    }
    match site.unsynced.sync() {
        Err(_) if site.fs.has_bug(Bug::TrustFailedSync) => site.unsynced.sync(),
        synced => synced,
    }
}

/// Plants [`Bug::DestroyFirst`].
fn destroy<F: Fs>(site: &Site<F>, journal: &mut Journal) {
    for step in journal.moves.iter_mut().filter(|it| it.new.is_some()) {
        if step.old.take_if(|old| old.kind == Kind::File).is_some() {
            let _ = site.top.remove_own(&step.path);
        }
    }
}

/// A transaction whose changes are durable, but whose previous versions are still in its hidden
/// directory. If it is dropped, [`Store::recover`] finishes it.
#[must_use]
pub struct Applied<F: Fs = Real> {
    pub(crate) commit: Option<Commit<F>>,
    pub(crate) outcome: Outcome,
}

impl<F: Fs> Applied<F> {
    /// The outcome, without `kept`, `aside` and `leftover`.
    pub fn outcome(&self) -> &Outcome {
        &self.outcome
    }

    /// Moves the previous versions to the store, which may have to copy them.
    pub fn finish(mut self) -> Outcome {
        if let Some(commit) = &mut self.commit {
            if let Err(error) = commit.finish(&mut self.outcome) {
                self.outcome.leftover = Some(error.to_string());
            }
        }
        self.outcome
    }
}
