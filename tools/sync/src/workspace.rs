//! The server's copies of clients' directories: their locks, transfers and expiry.

use std::fs::{self, DirBuilder, File, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use rustix::fs::{flock, FlockOperation};
use rustix::io::Errno;

use crate::content::Transfer;
use crate::entry::{self, Kind, Stamp};
use crate::error::{Context, Error};
use crate::index::{boot_id, Index, Pair};
use crate::link::Link;
use crate::mirror::Mirror;
use crate::names::as_path;
use crate::report::Report;
use crate::scan;
use crate::times::{self, SECOND};
use crate::tree::Tree;

/// Locked while a process uses the workspace. Its mtime is the last use.
const LOCK: &str = "lock";
/// A directory with a file for each job whose changes have not been fetched.
const HOLDS: &str = "jobs";
const INDEX: &str = "index";
const FILES: &str = "files";

const DAY: i64 = 86_400 * SECOND;
const KEEP_UNUSED: i64 = 14 * DAY;
const KEEP_HELD: i64 = 30 * DAY;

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
        Some(dir.join(FILES).join(as_path(&index.name)))
    }

    /// Reserves the workspace that contains the canonical `path`, if any, for a further job.
    pub fn hold_at(&self, path: &Path, job: &str) -> Result<(), Error> {
        let mut all = self.directories().into_iter().flat_map(fs::canonicalize);
        all.find(|dir| path.starts_with(dir)).map_or(Ok(()), |dir| add_hold(&dir, job))
    }

    /// Removes workspaces that have long been unused. Failures are left to the next call.
    pub fn expire(&self, is_running: &dyn Fn(&str) -> bool) {
        let age = |dir: &Path| {
            modified(&dir.join(LOCK)).map_or(0, |used| times::now().saturating_sub(used))
        };
        for dir in self.directories().into_iter().filter(|dir| age(dir) > DAY) {
            let Ok(Some(slot)) = Slot::lock(dir) else {
                continue;
            };
            let jobs = holders(&slot.dir);
            let limit = if jobs.is_empty() { KEEP_UNUSED } else { KEEP_HELD };
            if jobs.iter().any(|job| is_running(job.as_str())) {
                let _ = slot.touch();
            } else if age(&slot.dir) > limit {
                let _ = slot.remove();
            }
        }
    }

    fn directories(&self) -> Vec<PathBuf> {
        fs::read_dir(&self.root).into_iter().flatten().flatten().map(|dir| dir.path()).collect()
    }

    fn held_for(&self, job: &str) -> Option<PathBuf> {
        let since = |dir: &PathBuf| modified(&dir.join(HOLDS).join(job));
        self.directories().into_iter().filter(|dir| since(dir).is_some()).max_by_key(since)
    }

    fn free_slot(&self, key: u64) -> Result<Slot, Error> {
        let mut number = 0_u64;
        loop {
            let dir = self.root.join(format!("{key:016x}-{number}"));
            DirBuilder::new().recursive(true).mode(0o700).create(&dir).context("create", &dir)?;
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
        self.slot.dir.join(FILES).join(as_path(&self.index.name))
    }

    /// Reserves the workspace for `job` until a [`send`](Self::send) has succeeded.
    pub fn hold(&self, job: &str) -> Result<(), Error> {
        add_hold(&self.slot.dir, self.job.get_or_init(|| job.to_owned()))
    }

    /// Ends the reservation. The next push overwrites changes that were not sent.
    pub fn release(self) -> Result<(), Error> {
        let hold = self.job.get().map(|job| self.slot.dir.join(HOLDS).join(job));
        hold.map_or(Ok(()), |hold| remove_tree(&hold).context("remove", &hold))
    }

    /// Sends the changes of the job, which must have ended, to a client that calls `pull`.
    pub fn send(mut self, mut link: Link<'_>) -> Result<(), Error> {
        let tree = Tree::open(&self.path())?;
        let mut changes = self.index.changes(scan::workspace(&self.path())?);
        // The margin is for times that a process has taken from another node's clock.
        let run = self.index.received..=self.slot.touch()? + 60 * SECOND;
        times::date_results(&mut changes, run, self.index.pushed);
        let stamps: Vec<Stamp> = changes.iter().map(|change| change.stamp).collect();
        for change in &mut changes {
            change.stamp = self.index.pair(&change.path).client;
        }
        link.put_version()?;
        link.put(self.index.key)?;
        link.put(u64::from(self.index.boot != boot_id()?))?;
        entry::put_listing(&mut link, &changes)?;
        Transfer::new(&mut link, &tree, &changes, &mut Report::default()).send()?;

        for (change, server) in changes.iter().zip(stamps) {
            let client = Stamp(link.get()?);
            match change.kind {
                Kind::Removed => self.index.pairs.remove(&change.path),
                _ => self.index.pairs.insert(change.path.clone(), Pair { client, server }),
            };
        }
        if !changes.is_empty() {
            self.index.save(&self.slot.dir.join(INDEX))?;
        }
        // The client's next command must find the workspace unlocked.
        self.release()?;
        link.put(0)?;
        link.flush()
    }

    fn update(&mut self, link: &mut Link<'_>) -> Result<u64, Error> {
        let (path, stored) = (self.path(), self.slot.dir.join(INDEX));
        self.index.boot = boot_id()?;
        // Without an index, all files are compared by their hashes.
        self.index.inherit(Index::load(&stored).unwrap_or_default());
        // What an interrupted push has done must never be sent back as the changes of a job.
        remove_tree(&stored).context("remove", &stored)?;
        let open = || -> Result<_, Error> {
            fs::create_dir_all(&path).context("create", &path)?;
            Ok((Tree::open(&path)?, scan::workspace(&path)?))
        };
        // Whatever the last job has left must not block all later runs.
        let (tree, present) = open().or_else(|_| {
            remove_tree(&path).context("remove", &path)?;
            open()
        })?;
        let mut listing = entry::get_listing(link)?;
        self.index.received = self.slot.touch()?;
        times::date_sources(&mut listing, self.index.pushed, self.index.received);
        let mirror = Mirror { tree: &tree, listing: &listing, index: &mut self.index };
        let removed = mirror.run(link, present, &self.slot.dir)?;
        self.index.save(&stored)?;
        Ok(removed)
    }
}

/// The locked directory that contains a workspace and its records.
struct Slot {
    dir: PathBuf,
    lock: File,
}

impl Slot {
    /// Returns `None` if another process has the lock, or has just removed the directory.
    fn lock(dir: PathBuf) -> Result<Option<Self>, Error> {
        let path = dir.join(LOCK);
        let lock = File::options().write(true).create(true).truncate(false).open(&path);
        let lock = lock.context("open", &path)?;
        match flock(&lock, FlockOperation::NonBlockingLockExclusive) {
            Err(Errno::WOULDBLOCK) => return Ok(None),
            locked => locked.context("lock", &path)?,
        }
        let exists = lock.metadata().context("examine", &path)?.nlink() > 0;
        Ok(exists.then_some(Self { dir, lock }))
    }

    /// Records a use, and returns the time of the file system, which may be that of an NFS server.
    fn touch(&self) -> Result<i64, Error> {
        let meta = self.lock.write_all_at(b"\n", 0).and_then(|()| self.lock.metadata());
        Ok(times::modified(&meta.context("write to", &self.dir)?))
    }

    fn remove(self) -> io::Result<()> {
        // The holds go first, or a fetch would take the missing files for a job's deletions.
        remove_tree(&self.dir.join(HOLDS))?;
        for child in fs::read_dir(&self.dir)? {
            let child = child?;
            if child.file_name() != LOCK {
                remove_tree(&child.path())?;
            }
        }
        fs::remove_file(self.dir.join(LOCK))?;
        fs::remove_dir(&self.dir)
    }
}

fn add_hold(dir: &Path, job: &str) -> Result<(), Error> {
    let holds = dir.join(HOLDS);
    fs::create_dir_all(&holds).context("create", &holds)?;
    fs::write(holds.join(job), "").context("write to", &holds)
}

fn holders(dir: &Path) -> Vec<String> {
    let holds = fs::read_dir(dir.join(HOLDS)).into_iter().flatten().flatten();
    holds.filter_map(|hold| hold.file_name().into_string().ok()).collect()
}

fn modified(path: &Path) -> Option<i64> {
    fs::metadata(path).ok().as_ref().map(times::modified)
}

/// Removes an entry if it exists, even if it contains read-only directories.
fn remove_tree(path: &Path) -> io::Result<()> {
    let meta = match fs::symlink_metadata(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        meta => meta?,
    };
    if !meta.is_dir() {
        return fs::remove_file(path);
    }
    fs::remove_dir_all(path).or_else(|_| {
        fs::set_permissions(path, Permissions::from_mode(0o700))?;
        fs::read_dir(path)?.try_for_each(|child| remove_tree(&child?.path()))?;
        fs::remove_dir(path)
    })
}
