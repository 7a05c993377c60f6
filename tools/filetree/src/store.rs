//! One user's kept versions and journals.

use crate::change::Outcome;
use crate::commit::{self, Commit};
use crate::discard::{delete_in, Order, Receipt};
use crate::entry::{
    self, Entry, Info, Origin, Version, AREAS, FILES, INFO, PROGRESS, SIZE, UNDO, UNDONE,
};
use crate::error::{Context, Error, Result};
use crate::fs::{Fs, Real, Rename, Stat, Time};
use crate::journal::Phase;
use crate::site::Site;
use crate::tree::{found, is_any, refusal, Tree};
use rustix::io::Errno;
use std::fs::DirBuilder;
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The tree of a [`Deposit`] while it is filled.
const INCOMING: &str = "incoming";

/// A private directory with the previous versions of one user's files, and the journals of that
/// user's transactions.
#[derive(Clone)]
pub struct Store<F: Fs = Real> {
    pub(crate) directory: Tree<F>,
    pub(crate) path: PathBuf,
    earlier: Option<PathBuf>,
}

/// The previous versions from one transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Kept {
    /// Its name in the store.
    pub id: String,
    /// Release 0.2.0 did not record this.
    pub origin: Option<Origin>,
    /// The job whose results have replaced them.
    pub job: Option<u32>,
    /// When the transaction began.
    pub time: Time,
    /// The number of entries other than directories.
    pub files: u64,
    /// The space that they take.
    pub bytes: u64,
    /// Whether the transaction is running or awaits recovery, or its versions are not moved yet.
    pub is_unfinished: bool,
}

/// For how long, and within how much space, previous versions are kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Retention {
    /// Older ones are deleted.
    pub age: Duration,
    /// While all together take more, the oldest are deleted.
    pub bytes: u64,
    /// Younger ones stay, whatever space they take.
    pub promised: Duration,
}

impl Retention {
    /// Seven days and 4 GiB, but at least one day.
    pub const DEFAULT: Self = Self {
        age: Duration::from_secs(7 * 86_400),
        bytes: 4 << 30,
        promised: Duration::from_secs(86_400),
    };
}

/// A transaction that had been interrupted.
#[derive(Debug)]
pub struct Recovered {
    /// Its name in the store.
    pub id: String,
    /// Its origin.
    pub origin: Origin,
    /// `None` if it has changed nothing, or was undone without a trace. While the outcome has a
    /// `leftover`, the next recovery returns it again, as it may after an error.
    pub result: Result<Option<Outcome>>,
}

enum Interrupted<F: Fs> {
    /// Its directory has been moved or deleted, or is not mounted.
    Unreachable(Entry<F>),
    Uncommitted(Box<Site<F>>),
    Committed(Box<Commit<F>>),
}

/// The user has named an entry.
struct Free;
impl Order for Free {}

/// The job and the time in the name of an entry from release 0.2.0.
fn parse_earlier(id: &str) -> Option<(u32, i64)> {
    let (job, time) = id.split_once('-')?;
    Some((job.parse().ok()?, time.parse().ok()?))
}

fn time_of(milliseconds: i64) -> Time {
    (milliseconds / 1000, milliseconds % 1000 * 1_000_000)
}

impl Store {
    /// Opens the store that a client uses: `holon/kept` in the user's directory for state.
    pub fn of_client() -> Result<Self> {
        let variable =
            |name| std::env::var_os(name).map(PathBuf::from).filter(|it| it.is_absolute());
        let home = || Some(variable("HOME")?.join(".local/state"));
        let unset = || io::Error::other("neither XDG_STATE_HOME nor HOME is set");
        let state = variable("XDG_STATE_HOME").or_else(home).ok_or_else(unset);
        let path = state.context("find", "~/.local/state".as_ref())?.join("holon/kept");
        let made = DirBuilder::new().recursive(true).mode(0o700).create(&path);
        Self::open(
            Real::current(),
            &made.and_then(|()| path.canonicalize()).context("open", &path)?,
        )
    }
}

impl<F: Fs> Store<F> {
    /// Opens the store at an absolute path without symbolic links, and creates what is missing.
    pub fn open(fs: F, path: &Path) -> Result<Self> {
        let open = || {
            let mut directory = Tree::at(&fs, "/".as_ref())?;
            for name in path.strip_prefix("/").map_err(|_| Errno::INVAL)? {
                directory = match found(directory.directory(name))? {
                    Some(existing) => existing,
                    None => directory.make(name)?,
                };
            }
            let stat = directory.own_stat()?;
            if stat.uid != fs.uid() {
                return Err(io::Error::other("it belongs to another user"));
            }
            if stat.mode & 0o077 != 0 {
                fs.set_mode(&directory.handle, 0o700)?;
            }
            // Whoever has created it may have failed before its path was durable.
            if fs.list(&directory.handle)?.is_empty() {
                for ancestor in path.ancestors() {
                    match Tree::at(&fs, ancestor)?.sync() {
                        Err(it) if refusal(&it).is_some() || is_any(&it, &[Errno::ROFS]) => {}
                        synced => synced?,
                    }
                }
            }
            Ok(directory)
        };
        Ok(Self { directory: open().context("open", path)?, path: path.into(), earlier: None })
    }

    /// Includes the user's entries in the directory in which release 0.2.0 kept those of all users.
    #[must_use]
    pub fn with_earlier(self, directory: &Path) -> Self {
        Self { earlier: Some(directory.into()), ..self }
    }

    fn ids(&self) -> Result<Vec<String>> {
        let names = self.directory.fs.list(&self.directory.handle).context("read", &self.path)?;
        let names = names.into_iter().filter_map(|it| it.into_string().ok());
        let mut ids: Vec<_> = names.filter(|it| it.parse::<u64>().is_ok()).collect();
        ids.sort_by_key(|it| it.parse::<u64>().ok());
        Ok(ids)
    }

    /// Makes the interrupted transactions of a job go back, because its results are given up.
    /// Those of release 0.3.0 cannot, and are completed now instead of at some later time.
    pub fn withdraw(&self, job: u32) -> Result<()> {
        for id in self.ids()? {
            let mark = || {
                let found = self.interrupted(&id, None)?.filter(|it| it.1.origin.job == Some(job));
                let Some((entry, info)) = found else { return Ok(None) };
                if commit::can_go_back(&entry)? && entry.directory.stat(PROGRESS)?.is_some() {
                    entry.rename(PROGRESS, UNDO)?;
                }
                Ok::<_, io::Error>(Some(info.origin.top))
            };
            match mark() {
                Err(error) if error.kind() == io::ErrorKind::InvalidData => {}
                Err(error) => return Err(error).context("undo the update in", &self.path.join(id)),
                // What this cannot do is left to the next recovery.
                Ok(top) => drop(top.map(|it| self.recover(Some(&it)))),
            }
        }
        Ok(())
    }

    /// Completes or undoes the transactions that were interrupted in their commit, and deletes what
    /// others have staged: all of them, or those in `top`. Running ones are left alone.
    pub fn recover(&self, top: Option<&Path>) -> Result<Vec<Recovered>> {
        let mut all = Vec::new();
        for id in self.ids()? {
            let path = self.path.join(&id);
            let (entry, info) = match self.interrupted(&id, top) {
                Ok(Some(found)) => found,
                // Nothing says which directory it belongs to, so it must not block them all.
                Err(error) if error.kind() == io::ErrorKind::InvalidData => continue,
                Ok(None) => continue,
                Err(error) => return Err(error).context("read", &path),
            };
            let place = top.unwrap_or(&info.origin.top);
            let result = match self.reopen(entry, place).context("resume the update in", &path) {
                Ok(Interrupted::Unreachable(it)) if top.is_some() && !blocks(&it, &info, place) => {
                    continue
                }
                Ok(Interrupted::Unreachable(_)) => {
                    Err(Errno::NOENT.into()).context("find the unfinished update of", place)
                }
                Ok(Interrupted::Uncommitted(mut site)) => {
                    site.close().map(|_| None).context("delete the staged files in", place)
                }
                Ok(Interrupted::Committed(commit)) => resume(*commit),
                Err(error) => Err(error),
            };
            all.push(Recovered { id, origin: info.origin, result });
        }
        Ok(all)
    }

    /// Locks the entry if it needs recovery in `top`. One that is only untidy is tidied.
    fn interrupted(&self, id: &str, top: Option<&Path>) -> io::Result<Option<(Entry<F>, Info)>> {
        let has = |name: &str| {
            Ok::<_, io::Error>(self.directory.stat(Path::new(id).join(name))?.is_some())
        };
        if has(SIZE)? && has(FILES)? {
            return Ok(None);
        }
        // Locking the entry of another directory could make its own recovery pass over it.
        if let (Some(top), Some(directory), true) = (top, self.own(id)?, has(AREAS)?) {
            let info: Option<Info> = entry::read(&directory, INFO)?;
            if !info.map_or(Ok(false), |it| self.is_in(&it, top))? {
                return Ok(None);
            }
        }
        let Some(entry) = Entry::lock(&self.directory, id)? else { return Ok(None) };
        if !has(AREAS)? {
            return entry.close().map(|_| None);
        }
        let info: Info = entry.read(INFO)?.ok_or_else(|| entry::damaged(INFO))?;
        Ok(top.map_or(Ok(true), |it| self.is_in(&info, it))?.then_some((entry, info)))
    }

    fn is_in(&self, info: &Info, top: &Path) -> io::Result<bool> {
        if top == info.origin.top {
            return Ok(true);
        }
        let stat = found(Tree::at(&self.directory.fs, top))?.map(|it| it.own_stat()).transpose()?;
        Ok(stat.is_some_and(|it| it.identity == info.identity && it.identity.born != (0, 0)))
    }

    fn reopen(&self, entry: Entry<F>, path: &Path) -> io::Result<Interrupted<F>> {
        let Some(top) = found(Tree::at(&self.directory.fs, path))? else {
            return Ok(Interrupted::Unreachable(entry));
        };
        // The records that decide what happens next may not be durable yet.
        entry.directory.sync()?;
        let mut site = Site::new(top, path, entry);
        if !site.reopen()? {
            return Ok(Interrupted::Unreachable(site.entry));
        }
        Ok(match commit::progress_name(&site.entry)? {
            Some(name) => Interrupted::Committed(Box::new(Commit::load(site, name)?)),
            None => Interrupted::Uncommitted(Box::new(site)),
        })
    }

    /// The directory of an entry from release 0.2.0, if it is the user's.
    fn earlier(&self, id: &str) -> io::Result<Option<(Tree<F>, Tree<F>)>> {
        let fs = &self.directory.fs;
        let Some(path) = self.earlier.as_ref().filter(|_| parse_earlier(id).is_some()) else {
            return Ok(None);
        };
        let Some(parent) = found(Tree::at(fs, path))? else { return Ok(None) };
        let Some(directory) = found(parent.directory(id))? else { return Ok(None) };
        Ok((directory.own_stat()?.uid == fs.uid()).then_some((parent, directory)))
    }

    fn own(&self, id: &str) -> io::Result<Option<Tree<F>>> {
        id.parse::<u64>().map_or(Ok(None), |_| found(self.directory.directory(id)))
    }

    /// The versions of an entry, including those that could not be moved to the store yet.
    pub(crate) fn versions(&self, id: &str) -> Result<Vec<Version<F>>> {
        let read = || {
            if let Some((_, directory)) = self.earlier(id)? {
                return entry::versions(&directory, "").map(Some);
            }
            let Some(directory) = self.own(id)? else { return Ok(None) };
            let mut all = entry::versions(&directory, FILES)?;
            if let Some(Interrupted::Committed(commit)) = self.unfinished(&directory, id)? {
                if commit.progress.phase == Phase::Done {
                    let mut rest = commit.remains()?.previous;
                    rest.retain(|it| !it.stat.is_directory());
                    all.extend(rest);
                }
            }
            Ok(Some(all))
        };
        let all = read().context("read", &self.path.join(id))?;
        let mut all = all.ok_or_else(|| Error::Unknown(id.into()))?;
        all.sort_by(|a, b| a.path.cmp(&b.path));
        all.dedup_by(|a, b| a.path == b.path);
        Ok(all)
    }

    fn unfinished(&self, directory: &Tree<F>, id: &str) -> io::Result<Option<Interrupted<F>>> {
        if directory.stat(AREAS)?.is_none() {
            return Ok(None);
        }
        let found = self.interrupted(id, None)?;
        found.map(|(entry, info)| self.reopen(entry, &info.origin.top)).transpose()
    }

    /// The paths and states of the versions in an entry.
    pub fn files(&self, id: &str) -> Result<Vec<(PathBuf, Stat)>> {
        Ok(self.versions(id)?.into_iter().map(|it| (it.path, it.stat)).collect())
    }

    /// All entries, the oldest first. One that cannot be read has no origin and no size.
    pub fn list(&self) -> Result<Vec<Kept>> {
        let mut all = Vec::new();
        let count = |id: &str| self.versions(id).map(|it| entry::size_of(&it));
        for id in self.ids()? {
            let Some(directory) = self.own(&id).context("read", &self.path)? else { continue };
            let has = |name| directory.stat(name).context("read", &self.path.join(&id));
            let is_unfinished = has(AREAS)?.is_some();
            if has(FILES)?.is_none() && !is_unfinished {
                continue;
            }
            let origin =
                entry::read::<F, Info>(&directory, INFO).ok().flatten().map(|it| it.origin);
            let size = entry::read(&directory, SIZE).ok().flatten();
            let (files, bytes) = size.or_else(|| count(&id).ok()).unwrap_or_default();
            let (job, time) =
                (origin.as_ref().and_then(|it| it.job), time_of(id.parse().unwrap_or(0)));
            all.push(Kept { id, origin, job, time, files, bytes, is_unfinished });
        }
        if let Some(path) = &self.earlier {
            let fs = &self.directory.fs;
            let names = found(Tree::at(fs, path).and_then(|it| fs.list(&it.handle)));
            for name in names.context("read", path)?.into_iter().flatten() {
                let id = name.to_string_lossy().into_owned();
                let Some((job, time)) = parse_earlier(&id) else { continue };
                if let Some((files, bytes)) = count(&id).ok().filter(|it| it.0 > 0) {
                    let (job, time) = (Some(job), time_of(time));
                    all.push(Kept {
                        id,
                        origin: None,
                        job,
                        time,
                        files,
                        bytes,
                        is_unfinished: false,
                    });
                }
            }
        }
        all.sort_by_key(|it| it.time);
        Ok(all)
    }

    /// Deletes an entry on its user's order. Fails with [`Error::Busy`] if its transaction is
    /// running, or must still be completed by [`Store::recover`].
    pub fn free(&self, id: &str) -> Result<()> {
        self.delete(id, &Receipt::ordered(&Free))
    }

    fn delete(&self, id: &str, receipt: &Receipt) -> Result<()> {
        let path = self.path.join(id);
        if let Some((parent, directory)) = self.earlier(id).context("read", &path)? {
            return empty_earlier((&parent, id), &directory, receipt).context("delete", &path);
        }
        let directory = self.own(id).context("read", &path)?.ok_or(Error::Unknown(id.into()))?;
        let free = || {
            let entry = match self.unfinished(&directory, id) {
                Ok(Some(Interrupted::Committed(it))) if it.progress.phase < Phase::Done => None,
                Ok(Some(Interrupted::Committed(it))) => Some(it.site.close_and_take()?),
                Ok(Some(Interrupted::Uncommitted(site))) => Some(site.close_and_take()?),
                Ok(Some(Interrupted::Unreachable(entry))) => Some(entry),
                Ok(None) if directory.stat(AREAS)?.is_some() => None,
                Err(error) if error.kind() != io::ErrorKind::InvalidData => return Err(error),
                // Without valid records nothing can be recovered, and the areas stay as they are.
                Ok(None) | Err(_) => Entry::lock(&self.directory, id)?,
            };
            entry.map(|it| found(it.delete(receipt))).transpose()
        };
        free().context("delete", &path)?.map(drop).ok_or_else(|| Error::Busy(id.into()))
    }

    /// When the transaction of an entry has ended, or else completed its last phase.
    fn ended(&self, id: &str) -> Option<Time> {
        let record = |name: &str| self.directory.stat(Path::new(id).join(name)).ok().flatten();
        let undone = || record(UNDONE).map(|it| it.changed);
        record(SIZE).or_else(|| record(PROGRESS)).map(|it| it.modified).or_else(undone)
    }

    /// Whether a commit has begun, and cannot be recovered for now. Its entry may have the only old
    /// bytes of a half-edited file, and the only record of what is in its areas.
    fn is_stranded(&self, id: &str) -> bool {
        let Ok(Some(directory)) = self.own(id) else { return false };
        match self.unfinished(&directory, id) {
            Ok(Some(Interrupted::Unreachable(it))) => {
                !matches!(commit::progress_name(&it), Ok(None))
            }
            other => other.is_err(),
        }
    }

    /// Deletes the entries that `retention` no longer covers, and returns them. If one cannot be
    /// deleted, the others still are.
    pub fn expire(&self, retention: &Retention) -> Result<Vec<Kept>> {
        let (all, now) = (self.expirable(retention)?, self.directory.fs.now().0);
        let mut total = all.iter().map(|it| it.bytes).fold(0, u64::saturating_add);
        let mut expired = Ok(Vec::new());
        let since =
            |time: Time| Duration::from_secs(now.saturating_sub(time.0).try_into().unwrap_or(0));
        for kept in all {
            let age = since(kept.time);
            let is_excess = total > retention.bytes && kept.files > 0;
            if age <= retention.age && !is_excess || self.is_stranded(&kept.id) {
                continue;
            }
            // A recovery may have displaced the versions long after the transaction began.
            let age = self.ended(&kept.id).map_or(age, |it| since(it).min(age));
            let Some(receipt) = Receipt::expired(age, retention.promised) else { continue };
            match self.delete(&kept.id, &receipt) {
                Ok(()) => {
                    total = total.saturating_sub(kept.bytes);
                    expired.iter_mut().for_each(|it| it.push(kept.clone()));
                }
                Err(Error::Busy(_) | Error::Unknown(_)) => {}
                Err(error) => expired = expired.and(Err(error)),
            }
        }
        expired
    }

    /// Begins an entry for files that the caller has, such as the copy of a job that was lost.
    pub fn put(&self, origin: Origin) -> Result<Deposit<F>> {
        let info = Info { origin, time: self.directory.fs.now(), identity: Default::default() };
        let entry = Entry::create(&self.directory, &info).context("write to", &self.path)?;
        entry.directory.make(INCOMING).context("write to", &self.path)?;
        Ok(Deposit { path: self.path.join(&entry.id).join(INCOMING), entry })
    }
}

/// Whether no other transaction may begin in `top`, although a part of it is missing. Otherwise the
/// undoing of this one could later take back what that has written.
fn blocks<F: Fs>(entry: &Entry<F>, info: &Info, top: &Path) -> bool {
    let stat = Tree::at(&entry.directory.fs, top).and_then(|it| it.own_stat());
    stat.is_ok_and(|it| it.identity == info.identity) && commit::can_go_back(entry).unwrap_or(false)
}

fn resume<F: Fs>(mut commit: Commit<F>) -> Result<Option<Outcome>> {
    let site = &mut commit.site;
    if commit.progress.phase < Phase::Done {
        site.recreate().context("write to", &site.path)?;
    }
    site.sync_all().context("sync", &site.path)?;
    let outcome = commit.run(true)?.finish();
    let is_news = outcome.is_applied || outcome.kept.is_some() || outcome.leftover.is_some();
    Ok(is_news.then_some(outcome))
}

fn empty_earlier<F: Fs>(
    (parent, id): (&Tree<F>, &str),
    directory: &Tree<F>,
    receipt: &Receipt,
) -> io::Result<()> {
    let names = parent.fs.list(&directory.handle)?;
    names.iter().try_for_each(|name| delete_in(directory, name, receipt))?;
    match parent.fs.remove_directory(parent.entry(id)) {
        // The parent belongs to root.
        Err(error) if refusal(&error).is_some() => Ok(()),
        removed => removed,
    }
}

/// An entry that the caller is filling. If it is dropped, [`Store::recover`] deletes it.
#[must_use]
pub struct Deposit<F: Fs = Real> {
    entry: Entry<F>,
    path: PathBuf,
}

impl<F: Fs> Deposit<F> {
    /// The directory to fill and sync.
    pub fn path(&self) -> PathBuf {
        self.path.clone()
    }

    /// Makes the files kept versions, and returns their ID.
    pub fn finish(self) -> Result<String> {
        let directory = &self.entry.directory;
        let renamed =
            directory.fs.rename(directory.entry(INCOMING), directory.entry(FILES), Rename::Replace);
        renamed.and_then(|()| self.entry.close()).context("keep", &self.path)?;
        Ok(self.entry.id)
    }
}
