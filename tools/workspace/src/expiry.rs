//! Lists and frees workspaces. One that has the only copy of a result is never removed unannounced.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use holon_filetree::discard::{remove_own, Order, Receipt};
use holon_filetree::names;

use crate::entry::{Entry, Stamp};
use crate::error::{Context, Error};
use crate::index::Index;
use crate::repository::{self, Weight};
use crate::scan;
use crate::slot::{self, holders, modified, Slot, CHANGED, HOLDS, INDEX, LOCK};
use crate::times::{self, DAY};
use crate::workspace::Workspaces;

/// Its mtime is when the user was last told of a workspace that has the only copy of something.
const TOLD: &str = "told";
/// Part of the name of an empty workspace, which lets a job that has changed nothing be fetched.
const EMPTY: &str = "-job-";

/// How long a workspace is kept unused, and again after a warning.
const KEEP_UNUSED: i64 = 14 * DAY;
/// How long a job that has changed nothing can be fetched.
const KEEP_HELD: i64 = 30 * DAY;

/// What the daemon knows of a job that holds a workspace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JobState {
    /// It can still write to the workspace, or nothing is known.
    Active,
    /// It has ended, but a checkpoint may bring it back.
    Saved,
    /// It has ended.
    Ended,
}

type Jobs<'a> = &'a dyn Fn(&str) -> JobState;

/// One workspace.
#[derive(Debug)]
pub struct Summary {
    /// Its name among those of the account.
    pub name: String,
    /// The directory in which jobs run.
    pub path: PathBuf,
    /// The last component of the client's directory.
    pub directory: String,
    /// The jobs whose results have not been fetched.
    pub jobs: Vec<String>,
    /// The space that it takes.
    pub bytes: u64,
    /// Its last use.
    pub used: SystemTime,
    /// When a run may remove it, if that is decided.
    pub expires: Option<SystemTime>,
    /// Whether it has results that were not fetched, or that the client has left in it.
    pub has_only_copy: bool,
}

impl Workspaces {
    /// Makes the workspaces of jobs that have ended without a change available again. Failures are
    /// left to the next call.
    pub fn release_unchanged(&self, jobs: Jobs<'_>) {
        for dir in self.directories() {
            if !is_empty(&dir) && !dir.join(CHANGED).exists() && !holders(&dir).is_empty() {
                let _ = self.release_if_unchanged(dir, jobs);
            }
        }
    }

    fn release_if_unchanged(&self, dir: PathBuf, jobs: Jobs<'_>) -> Result<(), Error> {
        let is_over = |job: &String| match jobs(job) {
            JobState::Active => false,
            JobState::Saved => age(&dir.join(LOCK)) > KEEP_HELD,
            JobState::Ended => true,
        };
        let ended = holders(&dir);
        if !ended.iter().all(is_over) {
            return Ok(());
        }
        let _guard = self.guard()?;
        let Some(slot) = Slot::lock(dir)?.filter(|slot| holders(&slot.dir) == ended) else {
            return Ok(());
        };
        let index = Index::load(&slot.dir.join(INDEX))?;
        if has_results(&slot.dir, &index) {
            return fs::write(slot.dir.join(CHANGED), "").context("write to", &slot.dir);
        }
        let empty = Index { pairs: Default::default(), raised: Default::default(), ..index };
        for job in ended {
            let dir = slot.dir.with_file_name(format!("{:016x}{EMPTY}{job}", empty.key));
            slot::create(&slot::files(&dir, &empty))?;
            Slot::lock(dir.clone())?.ok_or(Error::Busy)?.touch()?;
            empty.save(&dir.join(INDEX))?;
            slot::add_hold(&dir, &job)?;
            remove_own(slot.dir.join(HOLDS).join(job)).context("write to", &slot.dir)?;
        }
        Ok(())
    }

    /// Removes workspaces that have long been unused. Failures are left to the next call.
    pub fn expire(&self, jobs: Jobs<'_>) {
        for dir in self.directories().into_iter().filter(|dir| age(&dir.join(LOCK)) > DAY) {
            let Ok(_guard) = self.guard() else { return };
            let Ok(Some(slot)) = Slot::lock(dir) else { continue };
            if holders(&slot.dir).iter().any(|job| jobs(job) == JobState::Active) {
                let _ = slot.touch();
            } else if let Some(receipt) = expired(&slot.dir) {
                let _ = slot.remove(&receipt);
            }
        }
    }

    /// Returns the workspaces that have long been unused and have the only copy of something, and
    /// records that the user has been told. Those with unfetched results are returned periodically.
    pub fn reminders(&self) -> Vec<Summary> {
        let is_due = |dir: &PathBuf| {
            age(&dir.join(LOCK)) > KEEP_UNUSED
                && !is_empty(dir)
                && match holders(dir).is_empty() {
                    true => told(dir).is_none() && deadline(dir).is_none(),
                    false => {
                        let is_recent = told(dir).is_some() && age(&dir.join(TOLD)) < KEEP_UNUSED;
                        !is_recent && dir.join(CHANGED).exists()
                    }
                }
        };
        let due = self.directories().into_iter().filter(is_due);
        due.filter(|dir| fs::write(dir.join(TOLD), "\n").is_ok()).map(|dir| summary(&dir)).collect()
    }

    /// Describes all workspaces.
    pub fn list(&self) -> Vec<Summary> {
        let all = self.directories().into_iter().filter(|dir| !is_empty(dir));
        all.map(|dir| summary(&dir)).collect()
    }

    /// Removes a workspace. Without `only_copy`, it must have nothing that the client lacks.
    pub fn free(&self, name: &str, only_copy: bool, jobs: Jobs<'_>) -> Result<(), Error> {
        let mut all = self.directories().into_iter();
        let dir =
            all.find(|dir| dir.file_name() == Some(name.as_ref())).ok_or(Error::NoWorkspace)?;
        let slot = Slot::lock(dir.clone())?.ok_or(Error::Busy)?;
        if let Some(job) = holders(&dir).into_iter().find(|job| jobs(job) == JobState::Active) {
            return Err(Error::InUse(job));
        }
        if !only_copy && has_only_copy(&dir) {
            return Err(Error::OnlyCopy);
        }
        slot.remove(&Receipt::ordered(&Free)).context("remove", &dir)
    }
}

/// The user has named the workspace, and knows if it has the only copy of something.
struct Free;
impl Order for Free {}

pub(crate) fn is_empty(dir: &Path) -> bool {
    dir.file_name().is_some_and(|name| name.to_string_lossy().contains(EMPTY))
}

fn age(path: &Path) -> i64 {
    modified(path).map_or(0, |time| times::now().saturating_sub(time))
}

/// When the user was told of the workspace, unless it has been used since.
fn told(dir: &Path) -> Option<i64> {
    modified(&dir.join(TOLD)).filter(|told| Some(*told) >= modified(&dir.join(LOCK)))
}

/// When the workspace may be removed.
fn deadline(dir: &Path) -> Option<i64> {
    let used = modified(&dir.join(LOCK))?;
    match holders(dir).is_empty() {
        false => is_empty(dir).then(|| used.saturating_add(KEEP_HELD)),
        true if slot::last_index(dir).is_some_and(|index| index.has_withheld()) => {
            Some(told(dir)?.saturating_add(KEEP_UNUSED))
        }
        true => Some(used.saturating_add(KEEP_UNUSED)),
    }
}

fn expired(dir: &Path) -> Option<Receipt> {
    let used = modified(&dir.join(LOCK))?;
    let after = |time: i64| time.saturating_sub(used).try_into().ok().map(Duration::from_nanos);
    Receipt::expired(after(times::now())?, after(deadline(dir)?)?)
}

/// Whether a fetch would get or withhold anything that the next push could destroy.
fn has_results(dir: &Path, index: &Index) -> bool {
    let stays = |change: &Entry| {
        let mut above = names::prefixes(&change.path).map(|path| index.pair(path));
        // Without the server's stamp, the client has yet to decide about it anew.
        above.any(|pair| pair.client == Stamp::WITHHELD && pair.server != Stamp::NONE)
    };
    let is_cache = |change: &Entry| {
        let top = names::protected_prefix(&change.path);
        index.is_in_protected_source(&change.path)
            && top.is_some_and(|top| repository::weigh(top, change, false) == Weight::Cache)
    };
    scan::workspace(&slot::files(dir, index))
        .map_or(true, |present| index.changes(present).iter().any(|it| !stays(it) && !is_cache(it)))
}

fn has_only_copy(dir: &Path) -> bool {
    !holders(dir).is_empty() || slot::last_index(dir).is_some_and(|index| index.has_withheld())
}

fn summary(dir: &Path) -> Summary {
    let index = slot::last_index(dir).unwrap_or_default();
    Summary {
        name: dir.file_name().unwrap_or_default().to_string_lossy().into(),
        path: slot::files(dir, &index),
        directory: String::from_utf8_lossy(&index.name).into(),
        jobs: holders(dir),
        bytes: space(dir),
        used: times::to_system(modified(&dir.join(LOCK)).unwrap_or_default()),
        expires: deadline(dir).map(times::to_system),
        has_only_copy: has_only_copy(dir),
    }
}

fn space(dir: &Path) -> u64 {
    let (mut bytes, mut pending) = (0, vec![dir.to_path_buf()]);
    while let Some(dir) = pending.pop() {
        for child in fs::read_dir(dir).into_iter().flatten().flatten() {
            let Ok(meta) = child.metadata() else { continue };
            bytes += meta.blocks() * 512;
            pending.extend(meta.is_dir().then(|| child.path()));
        }
    }
    bytes
}
