//! The server's copies of clients' directories: their locks, holds and transfers.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use holon_filetree::discard::{self, remove_own, remove_own_tree};
use holon_filetree::names::{self, as_bytes};
use rustix::fs::{flock, FlockOperation};

use crate::content::Transfer;
use crate::entry::{self, Entry, Kind, Stamp};
use crate::error::{Context, Error};
use crate::index::{boot_id, Index, Pair};
use crate::link::{Link, PULL_VERSION, VERSION};
use crate::mapped::Mapped;
use crate::report::{Activity, Report};
use crate::repository::{self, Weight};
use crate::slot::{self, add_hold, holders, modified, Slot, HOLDS, INDEX, OLD_INDEX};
use crate::times::{self, SECOND};
use crate::tree::Tree;
use crate::{expiry, mirror, scan};

/// Locked while a hold is looked up or moved, so that housekeeping never makes a fetch fail.
const GUARD: &str = ".lock";

/// All workspaces of an account.
pub struct Workspaces {
    root: PathBuf,
}

impl Workspaces {
    /// Keeps workspaces in `root`, which is created on first use.
    pub fn new(root: PathBuf) -> Self {
        Self { root }
    }

    /// Receives a push into the first free workspace of the client's directory.
    pub fn receive(&self, mut link: Link<'_>) -> Result<Workspace, Error> {
        let index = Index::get_header(&mut link)?;
        let slot = self.free_slot(index.key)?;
        let mut workspace = Workspace { slot, index, job: OnceLock::new() };
        let removed = workspace.update(&mut link)?;
        link.put(removed)?;
        link.flush()?;
        Ok(workspace)
    }

    /// Opens the workspace that was last held for `job`, unless its changes have been fetched.
    pub fn find(&self, job: &str) -> Result<Option<Workspace>, Error> {
        let _guard = self.root.exists().then(|| self.guard()).transpose()?;
        let Some(dir) = self.held_for(job) else {
            return Ok(None);
        };
        let slot = Slot::lock(dir)?.ok_or(Error::Busy)?;
        if !slot.dir.join(HOLDS).join(job).exists() {
            return Ok(None);
        }
        let index = Index::load(&slot.dir.join(INDEX))?;
        Ok(Some(Workspace { slot, index, job: OnceLock::from(job.to_owned()) }))
    }

    /// The directory in which `job` runs, even while another process has locked it.
    pub fn path_of(&self, job: &str) -> Option<PathBuf> {
        let dir = self.held_for(job)?;
        let index = Index::load(&dir.join(INDEX)).ok()?;
        Some(slot::files(&dir, &index))
    }

    /// Reserves the workspace that contains the canonical `path`, if any, for a further job.
    pub fn hold_at(&self, path: &Path, job: &str) -> Result<(), Error> {
        let mut all = self.directories().into_iter().flat_map(fs::canonicalize);
        all.find(|dir| path.starts_with(dir)).map_or(Ok(()), |dir| add_hold(&dir, job))
    }

    pub(crate) fn guard(&self) -> Result<File, Error> {
        let path = self.root.join(GUARD);
        let file = File::options().append(true).create(true).open(&path).context("open", &path)?;
        flock(&file, FlockOperation::LockExclusive).context("lock", &path)?;
        Ok(file)
    }

    pub(crate) fn directories(&self) -> Vec<PathBuf> {
        let all = fs::read_dir(&self.root).into_iter().flatten().flatten();
        let mut all: Vec<_> =
            all.filter(|it| it.file_name() != GUARD).map(|it| it.path()).collect();
        all.sort_unstable();
        all
    }

    fn held_for(&self, job: &str) -> Option<PathBuf> {
        let since = |dir: &PathBuf| modified(&dir.join(HOLDS).join(job));
        self.directories().into_iter().filter(|dir| since(dir).is_some()).max_by_key(since)
    }

    fn free_slot(&self, key: u64) -> Result<Slot, Error> {
        let mut number = 0_u64;
        loop {
            let dir = self.root.join(format!("{key:016x}-{number}"));
            slot::create(&dir)?;
            // The first test keeps this lock from disturbing a fetch.
            if holders(&dir).is_empty() {
                if let Some(slot) = Slot::lock(dir)?.filter(|slot| holders(&slot.dir).is_empty()) {
                    return Ok(slot);
                }
            }
            number += 1;
        }
    }
}

/// A copy of a client's directory, locked until it is dropped.
pub struct Workspace {
    slot: Slot,
    index: Index,
    /// The job whose reservation ends with the transfer.
    job: OnceLock<String>,
}

impl Workspace {
    /// The directory in which the job runs.
    pub fn path(&self) -> PathBuf {
        slot::files(&self.slot.dir, &self.index)
    }

    /// Reserves the workspace for `job` until a [`send`](Self::send) has delivered everything.
    pub fn hold(&self, job: &str) -> Result<(), Error> {
        add_hold(&self.slot.dir, self.job.get_or_init(|| job.to_owned()))
    }

    /// The job for which it is reserved.
    pub fn job(&self) -> Option<&str> {
        self.job.get().map(String::as_str)
    }

    /// Ends the reservation. The next push overwrites changes that were not sent.
    pub fn release(self) -> Result<(), Error> {
        let dir = self.slot.dir.clone();
        let hold = self.job.get().map(|job| dir.join(HOLDS).join(job));
        hold.map_or(Ok(()), |hold| remove_own(&hold).context("remove", &hold))?;
        match self.slot.receipt().filter(|_| expiry::is_empty(&dir)) {
            Some(receipt) => self.slot.remove(&receipt).context("remove", &dir),
            None => Ok(()),
        }
    }

    /// Sends the changes of the job, whose command has exited, to a client that calls `pull` and
    /// supports `version`. `has_ended` may wait a little for the job's other processes.
    pub fn send(
        mut self,
        mut link: Link<'_>,
        version: u64,
        has_ended: impl FnOnce() -> bool,
    ) -> Result<(), Error> {
        let (path, is_current) = (self.path(), version >= PULL_VERSION);
        let (tree, exited) = (Tree::open(&path)?, self.slot.touch()?);
        let has_ended = has_ended();
        self.put_header(&mut link, is_current)?;
        let mut changes = self.index.changes(scan::workspace(&path)?);
        let activity = match has_ended {
            true => Activity::Ended,
            false if changes.iter().any(|change| change.mtime > exited) => Activity::Writing,
            false => Activity::Running,
        };
        let mapped = (!has_ended).then(|| Mapped::below(&path));
        let is_mapped = |change: &Entry| mapped.as_ref().is_some_and(|it| it.contains(change));
        let ours = changes.iter().map(|it| if is_mapped(it) { Stamp::NONE } else { it.stamp });
        let ours: Vec<Stamp> = ours.collect();
        let now = self.slot.touch()?;
        // The margin is for times that a process has taken from another node's clock.
        times::date_results(
            &mut changes,
            self.index.received..=now + 60 * SECOND,
            self.index.pushed,
        );
        for change in &mut changes {
            change.stamp = self.index.pair(&change.path).client;
        }
        entry::put_listing(&mut link, &changes)?;
        if is_current {
            link.put(now as u64)?;
            link.put(activity as u64)?;
        }
        Transfer::new(&mut link, &tree, &changes, &mut Report::default()).send()?;

        let theirs = changes.iter().map(|_| link.get().map(Stamp));
        let mut theirs = theirs.collect::<Result<Vec<Stamp>, Error>>()?;
        let is_held = match is_current {
            true => link.get()? != 0,
            false => self.interpret_earlier(&changes, &mut theirs),
        };
        self.record(&changes, &theirs, &ours)?;
        // The client's next command must find the workspace unlocked.
        match is_held || !has_ended {
            true => drop(self),
            false => self.release()?,
        }
        link.put(0)?;
        link.flush()
    }

    fn put_header(&self, link: &mut Link<'_>, is_current: bool) -> Result<(), Error> {
        link.put(if is_current { PULL_VERSION } else { VERSION })?;
        link.put(self.index.key)?;
        link.put(u64::from(self.index.boot != boot_id()?))?;
        if is_current {
            link.put(self.index.pushed as u64)?;
            link.put(self.job().and_then(|job| job.parse().ok()).unwrap_or(u64::MAX))?;
            link.put_bytes(as_bytes(&self.path()))?;
        }
        link.flush()
    }

    /// A client of release 0.2.0 only tells which changes it has not taken. Completes its
    /// confirmation, and returns whether the workspace must stay reserved.
    fn interpret_earlier(&self, changes: &[Entry], stamps: &mut [Stamp]) -> bool {
        let mut is_held = false;
        for (change, stamp) in changes.iter().zip(stamps).filter(|(_, it)| **it == Stamp::NONE) {
            let top = names::protected_prefix(&change.path);
            let weight = top
                .filter(|_| self.index.is_in_protected_source(&change.path))
                .map(|top| repository::weigh(top, change, !change.stamp.is_version()));
            let is_only_copy = weight >= Some(Weight::Content);
            is_held |= is_only_copy;
            *stamp = if is_only_copy {
                Stamp::PENDING
            } else {
                self.index.stamp_of_untaken(&change.path)
            };
        }
        is_held
    }

    fn record(&mut self, changes: &[Entry], theirs: &[Stamp], ours: &[Stamp]) -> Result<(), Error> {
        for (change, (&client, &server)) in changes.iter().zip(theirs.iter().zip(ours)) {
            if client == Stamp::PENDING {
                continue;
            }
            self.index.raised.remove(&change.path);
            match change.kind {
                Kind::Removed => self.index.pairs.remove(&change.path),
                _ => self.index.pairs.insert(change.path.clone(), Pair { client, server }),
            };
        }
        if changes.is_empty() {
            return Ok(());
        }
        self.index.save(&self.slot.dir.join(INDEX))?;
        remove_own(self.slot.dir.join(slot::CHANGED)).context("write to", &self.slot.dir)
    }

    fn update(&mut self, link: &mut Link<'_>) -> Result<u64, Error> {
        let (path, dir) = (self.path(), &self.slot.dir);
        let receipt = self.slot.receipt().ok_or(Error::Busy)?;
        let (stored, old) = (dir.join(INDEX), dir.join(OLD_INDEX));
        self.index.boot = boot_id()?;
        // Without an index, all files are compared by their hashes.
        self.index.inherit(slot::last_index(dir).unwrap_or_default());
        // What an interrupted push has done must never be sent back as the changes of a job. The
        // next push still has to know which results stay.
        match fs::rename(&stored, &old) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            renamed => renamed.or_else(|_| remove_own_tree(&stored)).context("remove", &stored)?,
        }
        let open = || -> Result<_, Error> {
            fs::create_dir_all(&path).context("create", &path)?;
            Ok((Tree::open(&path)?, scan::workspace(&path)?))
        };
        // Whatever the last job has left must not block all later runs.
        let (tree, present) = open().or_else(|_| {
            match self.index.has_withheld() {
                true => self.slot.set_aside()?,
                false => discard::delete(&path, &receipt).context("remove", &path)?,
            }
            open()
        })?;
        let listing = entry::get_listing(link)?;
        self.index.received = self.slot.touch()?;
        let removed =
            mirror::update(link, (&tree, dir, &receipt), &mut self.index, present, listing)?;
        self.index.save(&stored)?;
        remove_own_tree(&old).context("remove", &old)?;
        Ok(removed)
    }
}
