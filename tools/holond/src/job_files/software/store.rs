//! This node's copies of other nodes' trees. Only root can enter their directory, and a job sees
//! one only through a read-only mount.
//!
//! A copy is built under another name, synced and then renamed, so one that exists is complete. It
//! never changes afterwards.

use super::catalog::Tree;
use super::listing::Listing;
use crate::cluster::record::{JobRecord, JobState};
use crate::init::software::{Software, TreeId};
use crate::job_files::JobFiles;
use anyhow::{ensure, Context, Result};
use holon_filetree::discard::remove_own_tree;
use holon_filetree::Capacity;
use parking_lot::{Mutex, RwLock, RwLockReadGuard};
use std::collections::{HashMap, HashSet};
use std::fs::{self, DirBuilder, File};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

/// Below the state directory.
const DIR: &str = "software";
const LISTING: &str = "listing.json";
const FILES: &str = "files";
/// The extensions of a copy that is being built, and of one that is being removed.
const PARTIAL: &str = "part";
const GARBAGE: &str = "gone";
/// How long a copy stays after its last use, at timescale 1. A job's record names it only a little
/// later than it is built.
pub(super) const GRACE_TIME: Duration = Duration::from_secs(60);
/// Copies leave this part of the disk free, but no more than the maximum.
const RESERVE_DIVISOR: u64 = 20;
const RESERVE_MAX: u64 = 1 << 30;
/// A user's copies may take this many times the space that they leave free.
const FREE_FACTOR: u64 = 3;

/// Keeps the copies that are in use from being removed.
#[derive(Default)]
pub(super) struct Usage {
    /// When each was last needed. It is locked from the decision to remove one until the rename.
    needed: Mutex<HashMap<TreeId, Instant>>,
    /// Held shared while a copy is built, which may link to the files of any other.
    building: RwLock<()>,
    /// The copies whose listings have been read.
    loaded: Mutex<HashMap<TreeId, (Arc<Tree>, Instant)>>,
}

fn directory(it: &JobFiles) -> PathBuf {
    it.node.state_dir.join(DIR)
}

/// The top of a copy, if this node has it. It then stays for at least the grace time.
pub(super) fn find(it: &JobFiles, id: &TreeId) -> Option<PathBuf> {
    let mut needed = it.software.store.needed.lock();
    let top = directory(it).join(id.as_str()).join(FILES);
    top.symlink_metadata().ok()?;
    needed.insert(id.clone(), Instant::now());
    Some(top)
}

/// A copy with its listing.
pub(super) fn load(it: &JobFiles, id: &TreeId) -> Result<Option<Arc<Tree>>> {
    let Some(top) = find(it, id) else { return Ok(None) };
    if let Some((tree, used)) = it.software.store.loaded.lock().get_mut(id) {
        *used = Instant::now();
        return Ok(Some(tree.clone()));
    }
    let path = top.with_file_name(LISTING);
    let read = || Listing::decode(id, &fs::read(&path)?);
    let listing = read().with_context(|| format!("cannot read {}", path.display()))?;
    // The state directory may be behind a link.
    let (top, encoded) = (top.canonicalize()?, OnceLock::new());
    let tree = Arc::new(Tree { listing, top, user: None, is_copy: true, encoded });
    it.software.store.loaded.lock().insert(id.clone(), (tree.clone(), Instant::now()));
    Ok(Some(tree))
}

pub(super) fn is_loaded(it: &JobFiles, id: &TreeId) -> bool {
    it.software.store.loaded.lock().contains_key(id)
}

/// The names in the store, the latest first.
fn entries(it: &JobFiles) -> Vec<(PathBuf, Option<TreeId>)> {
    let mut all = Vec::from_iter(fs::read_dir(directory(it)).into_iter().flatten().flatten());
    all.sort_by_cached_key(|it| std::cmp::Reverse(it.metadata().and_then(|it| it.modified()).ok()));
    let id = |name: std::ffi::OsString| TreeId::try_from(name.into_string().ok()?).ok();
    all.into_iter().map(|it| (it.path(), id(it.file_name()))).collect()
}

/// The latest copies that have the same owner as a tree.
pub(super) fn relatives(it: &JobFiles, id: &TreeId) -> Vec<Arc<Tree>> {
    const COUNT_MAX: usize = 4;
    let all = entries(it).into_iter().filter_map(|it| it.1).filter(|it| it.user() == id.user());
    all.filter_map(|other| load(it, &other).ok()?).take(COUNT_MAX).collect()
}

/// This node has too little space for a copy.
#[derive(Debug, thiserror::Error)]
#[error(
    "it needs {} MiB in /var/lib/holon/{DIR}, where {} MiB can be spared; free some space",
    .needed.div_ceil(1 << 20), .spare >> 20
)]
pub(super) struct NoRoom {
    needed: u64,
    spare: u64,
}

/// Fails unless the store can take `needed` further bytes.
pub(super) fn require_room(it: &JobFiles, id: &TreeId, needed: u64) -> Result<()> {
    let disk = Capacity::at(&it.node.state_dir)?;
    let free = disk.available.saturating_sub((disk.total / RESERVE_DIVISOR).min(RESERVE_MAX));
    let spare = if id.user().is_some() { free - free / (FREE_FACTOR + 1) } else { free };
    ensure!(needed <= spare, NoRoom { needed, spare });
    Ok(())
}

/// A copy that is being built. It is removed unless it is committed.
pub(super) struct Draft<'a> {
    it: &'a JobFiles,
    id: &'a TreeId,
    path: PathBuf,
    /// The store's directory. `syncfs` is only sure to report the write-back errors that occur
    /// after its file was opened, so this is opened before anything is written.
    parent: File,
    _building: RwLockReadGuard<'a, ()>,
}

impl<'a> Draft<'a> {
    /// Only one thread at a time may build a tree.
    pub(super) fn begin(it: &'a JobFiles, id: &'a TreeId) -> Result<Self> {
        let building = it.software.store.building.read();
        let path = directory(it).join(id.as_str()).with_extension(PARTIAL);
        remove(&path);
        let created = DirBuilder::new().recursive(true).mode(0o700).create(&path);
        created.with_context(|| format!("cannot create {}", path.display()))?;
        let parent = File::open(directory(it))?;
        Ok(Self { it, id, path, parent, _building: building })
    }

    /// Where its top is to be created.
    pub(super) fn top(&self) -> PathBuf {
        self.path.join(FILES)
    }

    /// `listing` is the JSON that describes it.
    pub(super) fn commit(self, listing: &[u8]) -> Result<()> {
        fs::write(self.path.join(LISTING), listing)?;
        nix::unistd::syncfs(&self.parent).context("cannot sync it")?;
        fs::rename(&self.path, directory(self.it).join(self.id.as_str()))?;
        find(self.it, self.id);
        Ok(self.parent.sync_all()?)
    }
}

impl Drop for Draft<'_> {
    fn drop(&mut self) {
        remove(&self.path);
    }
}

fn remove(path: &Path) {
    if let Err(error) = remove_own_tree(path) {
        log::warn!("cannot remove {}: {error}", path.display());
    }
}

/// The trees that the jobs on this node have mounted, and those of the checkpoints that it holds.
fn in_use(it: &JobFiles, stored: &[(PathBuf, Option<TreeId>)]) -> Result<HashSet<TreeId>> {
    let mut all = HashSet::new();
    let own = it.node.own();
    for job in it.jobs.inits.jobs() {
        // The root of a guest is on its home.
        let Some(init) = it.jobs.inits.get(job).filter(|it| it.home == own) else { continue };
        all.extend(Software::of_init(init.pid)?.trees().cloned());
    }
    let state = it.cluster.state();
    for job in state.jobs.all().filter(|it| !it.state().is_over() || it.awaits_restore()) {
        let last = job.checkpoints.last.as_ref().filter(|it| it.holders.contains(&own));
        match last.filter(|it| !it.is_untrusted).map(|it| &it.trees) {
            Some(Some(trees)) => all.extend(trees.iter().map(|it| it.id.clone())),
            // A node of release 0.3.0 drops the list when it changes the record.
            Some(None) => {
                let may_be_its = |id: &&TreeId| id.user().is_none_or(|it| it == job.account.uid);
                all.extend(
                    stored.iter().filter_map(|it| it.1.as_ref()).filter(may_be_its).cloned(),
                );
            }
            None => {}
        }
    }
    Ok(all)
}

impl JobRecord {
    fn awaits_restore(&self) -> bool {
        self.state() == JobState::Fenced || self.keeps_checkpoint()
    }
}

/// Removes the copies that no job has needed for the grace time.
pub(super) fn sweep(it: &JobFiles, grace: Duration) {
    let (usage, all) = (&it.software.store, entries(it));
    usage.loaded.lock().retain(|_, (_, used)| used.elapsed() < grace);
    let Some(_alone) = usage.building.try_write().filter(|_| !all.is_empty()) else { return };
    let Ok(used) = in_use(it, &all) else { return };
    for (path, id) in all {
        let Some(id) = id else {
            remove(&path);
            continue;
        };
        let mut needed = usage.needed.lock();
        let time = needed.entry(id.clone()).or_insert_with(Instant::now);
        if used.contains(&id) {
            *time = Instant::now();
        } else if time.elapsed() >= grace && fs::rename(&path, path.with_extension(GARBAGE)).is_ok()
        {
            needed.remove(&id);
            usage.loaded.lock().remove(&id);
            drop(needed);
            // After a power cut, the copy must not be back with some of its files missing.
            if File::open(directory(it)).and_then(|it| it.sync_all()).is_ok() {
                remove(&path.with_extension(GARBAGE));
            }
        }
    }
}
