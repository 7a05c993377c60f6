//! Keeps the listings of this node's own trees: its installation, and the places of its users.

use super::listing::{Entry, Listing, ENTRIES_MAX};
use super::walk::{Limits, TooLarge, Walk};
use super::watch::Watch;
use crate::host::mounts;
use crate::host::rights::{self, open_without_links};
use crate::host::users::Account;
use crate::init::portable::{below, SYSTEM};
use crate::init::software::{TreeId, OF_THE_KERNEL};
use anyhow::{Context, Result};
use nix::fcntl::OFlag;
use nix::sys::stat::fstat;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

/// The largest place that goes with a job.
const PLACE_LIMITS: Limits = Limits { entries: 500_000, len: 16 << 30 };
/// A smaller tree is listed again each time, because root has only a few fanotify groups.
const WATCHED_ENTRIES_MIN: usize = 1000;
const WATCHES_MAX: usize = 24;
/// How long a large listing without a watch is reused, so that a drain makes it only once.
const UNWATCHED_TIME: Duration = Duration::from_secs(10);
/// How long a watched one is. A watch misses a write through a mapping or another hard link.
const WATCHED_TIME: Duration = Duration::from_secs(3600);
/// How long a listing is kept after its last use, and a tree is known to be too large.
const IDLE_TIME: Duration = Duration::from_secs(600);

/// A tree whose files this node can read.
pub(super) struct Tree {
    pub(super) listing: Listing,
    /// Where it is on this node.
    pub(super) top: PathBuf,
    /// The user with whose rights an original is read.
    pub(super) user: Option<Account>,
    pub(super) is_copy: bool,
    /// The listing as JSON.
    pub(super) encoded: OnceLock<Vec<u8>>,
}

impl Tree {
    /// Opens a file, unless it has changed since it was listed.
    pub(super) fn open(&self, entry: &Entry) -> Option<File> {
        let flags = OFlag::O_RDONLY | OFlag::O_NONBLOCK | OFlag::O_NOCTTY;
        let file = open_without_links(&entry.below(&self.top), flags).ok()?;
        self.still_has(entry, &file).then_some(file)
    }

    pub(super) fn still_has(&self, entry: &Entry, file: &File) -> bool {
        fstat(file).is_ok_and(|stat| entry.describes(&stat, self.is_copy))
    }
}

/// What makes a listing invalid without an event: the identity of its top, and the mounts in it.
type Setting = ((u64, u64), Vec<(PathBuf, String, bool)>);

struct Listed {
    tree: Result<Arc<Tree>, TooLarge>,
    setting: Setting,
    watch: Watch,
    /// Whether its watch was complete when the listing ended.
    is_watched: bool,
    time: Instant,
    used: Instant,
}

impl Listed {
    fn is_current(&mut self, setting: &Setting) -> bool {
        let age = self.time.elapsed();
        self.setting == *setting
            && match &self.tree {
                Err(_) => age < IDLE_TIME,
                Ok(_) if self.is_watched => age < WATCHED_TIME && self.watch.is_quiet(),
                Ok(tree) => tree.user.is_none() && age < UNWATCHED_TIME,
            }
    }
}

/// The UID and the groups that decide what can be read, and the path.
type Key = (Option<(u32, u32, Vec<u32>)>, PathBuf);

#[derive(Default)]
pub(super) struct Catalog {
    /// Each is locked while its tree is listed.
    slots: Mutex<HashMap<Key, Arc<Mutex<Option<Listed>>>>>,
    /// The latest version of each, which transfers find without waiting for a listing.
    latest: Mutex<HashMap<Key, Arc<Tree>>>,
    /// Stands in for the root directory.
    #[cfg(test)]
    pub(super) root: OnceLock<PathBuf>,
}

impl Catalog {
    fn root(&self) -> &Path {
        #[cfg(test)]
        if let Some(root) = self.root.get() {
            return root;
        }
        Path::new("/")
    }

    /// A hash of this node's `os-release`.
    pub(super) fn release(&self) -> u64 {
        let text = fs::read(below(self.root(), "/usr/lib/os-release")).unwrap_or_default();
        xxhash_rust::xxh3::xxh3_64(&text)
    }

    /// The present version of this node's installation.
    pub(super) fn installation(&self) -> Result<Arc<Tree>> {
        self.current(None, self.root()).context("cannot list the system's software")
    }

    /// Whether [`Self::installation`] has been called recently.
    pub(super) fn knows_installation(&self) -> bool {
        self.slots.lock().contains_key(&key(None, self.root()))
    }

    /// The present version of a place, as its user sees it.
    pub(super) fn place(&self, user: &Account, path: &Path) -> Result<Arc<Tree>> {
        self.current(Some(user), path)
    }

    /// An original that was listed with this version. It may have changed since.
    pub(super) fn find(&self, id: &TreeId) -> Option<Arc<Tree>> {
        self.latest.lock().values().find(|it| it.listing.id == *id).cloned()
    }

    /// Like [`Self::find`], but lists the installation again if `id` names an unknown one, because
    /// a checkpoint can outlive its listings. A place cannot be listed here: its ID has no path.
    pub(super) fn find_or_list(&self, id: &TreeId) -> Option<Arc<Tree>> {
        let listed = || id.user().is_none().then(|| self.installation().ok())?;
        self.find(id).or_else(|| listed().filter(|it| it.listing.id == *id))
    }

    /// Has a tree listed again, because one of its files has turned out to differ.
    pub(super) fn invalidate(&self, tree: &Tree) {
        self.slots.lock().remove(&key(tree.user.as_ref(), &tree.top));
    }

    /// Drops the listings that are idle.
    pub(super) fn sweep(&self) {
        let is_kept = |slot: &Mutex<Option<Listed>>| {
            slot.try_lock()
                .is_none_or(|it| it.as_ref().is_some_and(|it| it.used.elapsed() < IDLE_TIME))
        };
        let mut slots = self.slots.lock();
        slots.retain(|_, slot| Arc::strong_count(slot) > 1 || is_kept(slot));
        self.latest.lock().retain(|key, _| slots.contains_key(key));
    }

    /// Drops all listings, as a restart of the daemon does.
    #[cfg(test)]
    pub(super) fn forget(&self) {
        self.slots.lock().clear();
        self.latest.lock().clear();
    }

    /// Keeps the listing of a tree that another node is fetching.
    pub(super) fn note_use(&self, tree: &Tree) {
        let slots = self.slots.lock();
        let listed = slots.get(&key(tree.user.as_ref(), &tree.top)).and_then(|it| it.try_lock());
        listed.into_iter().for_each(|mut it| it.iter_mut().for_each(|it| it.used = Instant::now()));
    }

    fn current(&self, user: Option<&Account>, top: &Path) -> Result<Arc<Tree>> {
        let key = key(user, top);
        let slot = self.slots.lock().entry(key.clone()).or_default().clone();
        let (mut slot, setting) = (slot.lock(), setting(user, top)?);
        let is_current = slot.as_mut().is_some_and(|it| it.is_current(&setting));
        let mut listed = match slot.take() {
            Some(listed) if is_current => listed,
            earlier => self.list(user, top, setting, earlier)?,
        };
        listed.used = Instant::now();
        let tree = slot.insert(listed).tree.clone()?;
        self.latest.lock().insert(key, tree.clone());
        Ok(tree)
    }

    fn list(
        &self,
        user: Option<&Account>,
        top: &Path,
        setting: Setting,
        earlier: Option<Listed>,
    ) -> Result<Listed> {
        let is_large = |it: &Arc<Tree>| it.listing.entries.len() >= WATCHED_ENTRIES_MIN;
        let was_small = earlier.is_some_and(|it| it.tree.is_ok_and(|it| !is_large(&it)));
        let has_room = self.latest.lock().values().filter(|it| is_large(it)).count() <= WATCHES_MAX;
        let wants_watch = user.is_none() || !was_small && has_room;
        let mut watch = if wants_watch { Watch::begin() } else { Watch::default() };
        let names = SYSTEM.map(|it| &it[1..]);
        let of_kernel = OF_THE_KERNEL.iter().filter(|_| user.is_none());
        let mut closed = Vec::from_iter(of_kernel.map(|it| (below(top, it), true)));
        closed.extend(setting.1.iter().filter(|it| it.2).map(|it| (it.0.clone(), false)));
        let (system, limits) = match user {
            None => (Some(&names[..]), Limits { entries: ENTRIES_MAX, len: u64::MAX }),
            Some(_) => (None, PLACE_LIMITS),
        };
        let walk = Walk { top, system, closed: &closed, limits };
        let time = Instant::now();
        let tree = match rights::with(user, || walk.run(&mut watch)) {
            Err(error) => Err(error.downcast::<TooLarge>()?),
            Ok(entries) => {
                let (shown, release) =
                    if user.is_some() { (top, 0) } else { (Path::new("/"), self.release()) };
                let listing = Listing::new(user.map(|it| it.uid), shown, release, entries);
                let (top, user, encoded) = (top.into(), user.cloned(), OnceLock::new());
                Ok(Arc::new(Tree { listing, top, user, is_copy: false, encoded }))
            }
        };
        if user.is_some() && !tree.as_ref().is_ok_and(is_large) {
            watch = Watch::default();
        } else if let Ok(tree) = &tree {
            let (count, ms) = (tree.listing.entries.len(), time.elapsed().as_millis());
            log::info!("listed {count} files of the software in {} in {ms} ms", top.display());
        }
        let (is_watched, time) = (watch.is_active(), Instant::now());
        Ok(Listed { tree, setting, watch, is_watched, time, used: time })
    }
}

fn key(user: Option<&Account>, top: &Path) -> Key {
    (user.map(|it| (it.uid, it.gid, it.groups.clone())), top.into())
}

/// The flag of a mount tells that it is not part of the tree. An installation includes its local
/// file systems, whereas a job sees no mount inside a place.
fn setting(user: Option<&Account>, top: &Path) -> Result<Setting> {
    let data = rights::with(user, || Ok(open_without_links(top, OFlag::O_PATH)?.metadata()?))?;
    let mut inner = Vec::new();
    for mount in mounts::table_of("self")? {
        let point = PathBuf::from(mounts::unescape(&mount.mount_point.to_string_lossy()));
        let is_inside = match user {
            None => SYSTEM.iter().any(|it| point.starts_with(below(top, it))),
            Some(_) => point != top && point.starts_with(top),
        };
        let is_foreign = user.is_some() || mounts::is_nfs(&mount) || mount.fs_type == "autofs";
        inner.extend(is_inside.then_some((point, mount.majmin, is_foreign)));
    }
    Ok(((data.dev(), data.ino()), inner))
}
