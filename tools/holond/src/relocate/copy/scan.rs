//! Makes the listing of a tree, without reading the files that have not changed since the last one.
//!
//! A file counts as unchanged while its inode number, size and ctime stay the same. The kernel sets
//! the ctime before a write copies its data, and not again for stores to a page that is already
//! writable. The content is therefore remembered only if the job did not have the file open for
//! writing at some time between the `stat` and the read. A frozen job has no write in progress, so
//! what is read in a freeze is also remembered if the job can change it only with a system call.

use super::listing::{check_repeated, Form, Item, Listing};
use super::walk::{is_change, Entry, Tree};
use super::{stub, Attributes, Kind};
use crate::host::rights;
use crate::relocate::checkpoint::file::is_checkpoint;
use anyhow::{Context, Result};
use holon_api::arg::Arg;
use nix::sys::stat::FileStat;
use nix::sys::statfs::{fstatfs, BTRFS_SUPER_MAGIC, EXT4_SUPER_MAGIC, XFS_SUPER_MAGIC};
use nix::time::{clock_gettime, ClockId};
use std::collections::{HashMap, HashSet};
use std::fs::File;
use std::path::Path;

/// The extended attribute in which a file of a private copy has the inode number of its original.
pub(super) const ORIGIN: &str = "trusted.holon.origin";

/// A device and an inode number.
pub(crate) type Inode = (u64, u64);

/// How a tree is scanned.
#[derive(Clone, Copy)]
pub(crate) struct Scan<'a> {
    /// Whether the job has stopped. Otherwise the entries that it changes meanwhile may be missing.
    pub(crate) is_frozen: bool,
    /// Whether the tree is a private copy.
    pub(crate) is_copy: bool,
    pub(crate) omits_checkpoints: bool,
    /// Selects entries by their relative paths. The others are listed as stubs.
    pub(crate) takes: &'a dyn Fn(&Path) -> bool,
    /// Finds the files that the job has open or mapped for writing.
    pub(crate) writers: &'a dyn Fn() -> Result<HashSet<Inode>>,
    /// Whether the job is frozen, and its next write to this one of them is sure to set the ctime.
    pub(crate) is_paused: &'a dyn Fn(Inode) -> bool,
}

impl Scan<'_> {
    /// All of an original in which no job is working.
    pub(crate) const ORIGINAL: Self = Self {
        is_frozen: true,
        is_copy: false,
        omits_checkpoints: true,
        takes: &|_| true,
        writers: &|| Ok(HashSet::new()),
        is_paused: &|_| false,
    };
    /// The same for a private copy. A checkpoint file in there is one of the job's results.
    pub(crate) const COPY: Self =
        Self { is_copy: true, omits_checkpoints: false, ..Self::ORIGINAL };
}

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct Version {
    inode: Inode,
    len: i64,
    changed: (i64, i64),
}

impl Version {
    fn of(stat: &FileStat) -> Self {
        let changed = (stat.st_ctime, stat.st_ctime_nsec);
        Self { inode: (stat.st_dev, stat.st_ino), len: stat.st_size, changed }
    }

    /// Whether a change after the time `now` is sure to get another ctime.
    fn is_settled(&self, now: (i64, i64)) -> bool {
        // Small ext4 inodes have only seconds.
        self.changed < if self.changed.1 == 0 { (now.0, 0) } else { now }
    }
}

/// What the previous scan of a tree has read.
#[derive(Default)]
pub(crate) struct Scanner<C> {
    /// The flag tells that the file was read while its writer was paused.
    known: HashMap<Version, (Item<C>, bool)>,
}

impl<C: Clone> Scanner<C> {
    /// `read` describes the content of a file.
    pub(crate) fn scan(
        &mut self,
        tree: &Tree,
        scan: Scan<'_>,
        read: &mut dyn FnMut(&File) -> Result<C>,
    ) -> Result<Listing<C>> {
        let now = clock_gettime(ClockId::CLOCK_REALTIME_COARSE)?;
        let is_stub = |entry: &Entry| {
            let is_top = entry.path.as_os_str().is_empty();
            !is_top
                && (scan.is_copy && stub::is_stub(entry.stat.st_uid) || !(scan.takes)(&entry.path))
        };
        let walk = || tree.entries_except(scan.is_frozen, &is_stub);
        let mut entries = rights::with(tree.user.as_ref(), walk)?;
        entries.sort_unstable_by(|one, other| one.path.cmp(&other.path));
        let (writers, device) = ((scan.writers)()?, entries[0].stat.st_dev);
        let has_exact_times = has_exact_times(tree)?;
        let mut previous = std::mem::take(&mut self.known);
        let (mut listing, mut first_names) = (Listing::<C>::new(), HashMap::<Inode, &Path>::new());
        let mut repeated_len = 0_u64;
        for entry in &entries {
            let version = Version::of(&entry.stat);
            let item = if is_stub(entry) {
                let form = Form::Stub { is_directory: entry.kind == Kind::Directory };
                Item { form, attributes: Attributes::default(), number: 0, same_as: None }
            } else if let Some(&first) = first_names.get(&version.inode) {
                let len = entry.stat.st_blocks.cast_unsigned().saturating_mul(512);
                repeated_len = repeated_len.saturating_add(len);
                check_repeated(repeated_len).with_context(|| tree.shown(entry))?;
                Item { same_as: Some(first.as_os_str().into()), ..listing[first].clone() }
            } else {
                let is_quiet = !writers.contains(&version.inode);
                let known = previous.remove(&version).filter(|it| is_quiet || it.1);
                let was_paused = known
                    .as_ref()
                    .map_or_else(|| !is_quiet && (scan.is_paused)(version.inode), |it| it.1);
                let found =
                    known.map_or_else(|| item(tree, entry, scan, read), |it| Ok(Some(it.0)));
                let Some(item) = found? else { continue };
                let is_exact = has_exact_times && version.inode.0 == device;
                if is_exact
                    && (is_quiet || was_paused)
                    && version.is_settled((now.tv_sec(), now.tv_nsec()))
                {
                    self.known.insert(version, (item.clone(), was_paused));
                }
                if entry.kind != Kind::Directory && entry.stat.st_nlink > 1 {
                    first_names.insert(version.inode, &entry.path);
                }
                item
            };
            listing.insert(entry.path.clone(), item);
        }
        Ok(listing)
    }
}

/// Whether the first store through a new mapping changes the ctime, which it does not on tmpfs.
fn has_exact_times(tree: &Tree) -> Result<bool> {
    let kind = fstatfs(&tree.top)?.filesystem_type();
    Ok([EXT4_SUPER_MAGIC, XFS_SUPER_MAGIC, BTRFS_SUPER_MAGIC].contains(&kind))
}

/// Reads an entry. It is left out if it is a checkpoint, or if the running job has removed it.
fn item<C>(
    tree: &Tree,
    entry: &Entry,
    scan: Scan<'_>,
    read: &mut dyn FnMut(&File) -> Result<C>,
) -> Result<Option<Item<C>>> {
    let open = || rights::with(tree.user.as_ref(), || tree.open(entry));
    let file = match matches!(entry.kind, Kind::File | Kind::Directory).then(open).transpose() {
        Err(error) if !scan.is_frozen && is_change(&error) => None,
        file => file?,
    };
    let form = match (&entry.kind, &file) {
        (Kind::File, Some(file)) if !(scan.omits_checkpoints && is_checkpoint(file)) => {
            Form::File(read(file).with_context(|| tree.shown(entry))?)
        }
        (Kind::File, _) => return Ok(None),
        (Kind::Directory, _) => Form::Directory,
        (Kind::Link(target), _) => Form::Link(target.clone()),
        (Kind::Special(kind, device), _) => Form::Special(*kind, *device),
    };
    let mut attributes = entry.attributes(file.as_ref())?;
    let origin = attributes.extended.iter().find(|(name, _)| *name == Arg::from(ORIGIN));
    let origin = origin.and_then(|(_, it)| it[..].try_into().ok()).map_or(0, u64::from_le_bytes);
    attributes.extended.retain(|(name, _)| Attributes::is_users(name.as_bytes()));
    // An ACL can take away the permission to set the others, so it comes last.
    attributes.extended.sort_by(|one, other| other.0.as_bytes().cmp(one.0.as_bytes()));
    let number = if scan.is_copy { origin } else { entry.stat.st_ino };
    Ok(Some(Item { form, attributes, number, same_as: None }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::{FileExt, MetadataExt};

    #[test]
    fn a_file_is_read_again_only_if_it_may_have_changed() {
        let top = tempfile::tempdir_in("/var/tmp").expect("a directory");
        let file = File::create(top.path().join("file")).expect("created");
        let inode = file.metadata().map(|it| (it.dev(), it.ino())).expect("there");
        let tree = Tree::new(File::open(&top).expect("there"), top.path(), None);
        let mut scanner = Scanner::default();
        let is_paused = std::cell::Cell::new(false);
        let mut is_read = |writer: Option<Inode>| {
            let scan = Scan {
                writers: &|| Ok(writer.into_iter().collect()),
                is_paused: &|_| is_paused.get(),
                ..Scan::ORIGINAL
            };
            let mut is_read = false;
            scanner
                .scan(&tree, scan, &mut |_| Ok(std::mem::replace(&mut is_read, true)))
                .expect("scanned");
            is_read
        };
        // The coarse clock has to pass the file's ctime first.
        let is_skipped = (0..100_000).any(|_| !is_read(None));
        assert_eq!(is_skipped, has_exact_times(&tree).expect("known"));
        assert!(is_read(Some(inode)) && is_read(None));
        file.write_all_at(b"1", 0).expect("written");
        assert!(is_read(None));
        file.write_all_at(b"2", 0).expect("written");
        assert!(is_read(None));
        is_paused.set(true);
        assert_eq!((0..100_000).any(|_| !is_read(Some(inode))), is_skipped);
        is_paused.set(false);
        assert_ne!(is_read(Some(inode)), is_skipped);
        file.write_all_at(b"3", 0).expect("written");
        assert!(is_read(Some(inode)) && is_read(Some(inode)));
    }
}
