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
use crate::host::encryption::Encrypted;
use crate::host::rights;
use anyhow::{Context, Result};
use holon_checkpoint_file::is_checkpoint;
use nix::errno::Errno;
use nix::sys::stat::FileStat;
use nix::sys::statfs::{fstatfs, BTRFS_SUPER_MAGIC, EXT4_SUPER_MAGIC, XFS_SUPER_MAGIC};
use nix::time::{clock_gettime, ClockId};
use std::collections::{HashMap, HashSet};
use std::fs::File;
use std::path::Path;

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
        let (now, entries) = &walk(tree, scan)?;
        let (writers, device) = ((scan.writers)()?, entries[0].stat.st_dev);
        let has_exact_times = has_exact_times(tree)?;
        let mut previous = std::mem::take(&mut self.known);
        let (mut listing, mut first_names) = (Listing::<C>::new(), HashMap::<Inode, &Path>::new());
        let mut repeated_len = 0_u64;
        for entry in entries {
            let version = Version::of(&entry.stat);
            let item = if is_stub(scan, entry) {
                stub_item(entry)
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
                let found = match known {
                    Some((item, _)) => Ok(Some(item)),
                    None => {
                        open(tree, entry, scan).and_then(|it| item(tree, entry, scan, it, read))
                    }
                };
                // The other jobs in an original go on while this one is frozen.
                let is_shared = scan.is_frozen && !scan.is_copy && is_quiet;
                let mut item = match found {
                    Ok(Some(item)) => item,
                    Ok(None) => continue,
                    Err(error) if is_shared && is_gone(&error) => {
                        let item = successor(tree, entry, scan, read)?;
                        listing.extend(item.map(|item| (entry.path.clone(), item)));
                        continue;
                    }
                    Err(error) => return Err(error),
                };
                // A read does not change the ctime.
                item.attributes.accessed = (entry.stat.st_atime, entry.stat.st_atime_nsec);
                let is_exact = has_exact_times && version.inode.0 == device;
                if is_exact && (is_quiet || was_paused) && version.is_settled(*now) {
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

/// The time before a walk, and its entries in order.
type Walked = ((i64, i64), Vec<Entry>);

fn walk(tree: &Tree, scan: Scan<'_>) -> Result<Walked> {
    let now = clock_gettime(ClockId::CLOCK_REALTIME_COARSE)?;
    let is_still = scan.is_frozen && scan.is_copy;
    let walk = || tree.entries_except(is_still, &|entry| is_stub(scan, entry));
    let mut entries = rights::with(tree.user.as_ref(), walk)?;
    entries.sort_unstable_by(|one, other| one.path.cmp(&other.path));
    Ok(((now.tv_sec(), now.tv_nsec()), entries))
}

fn is_stub(scan: Scan<'_>, entry: &Entry) -> bool {
    let is_top = entry.path.as_os_str().is_empty();
    !is_top && (scan.is_copy && stub::is_stub(entry.stat.st_uid) || !(scan.takes)(&entry.path))
}

fn stub_item<C>(entry: &Entry) -> Item<C> {
    let form = Form::Stub { is_directory: entry.kind == Kind::Directory };
    Item { form, attributes: Attributes::default(), number: 0, born: None, same_as: None }
}

/// Whether an entry has been removed or replaced. One that is leased is still there.
fn is_gone(error: &anyhow::Error) -> bool {
    use Errno::{ELOOP, ENOENT, ENOTDIR, ENXIO, ESTALE};
    matches!(error.downcast_ref(), Some(ELOOP | ENOENT | ENOTDIR | ENXIO | ESTALE))
}

/// Describes an entry that has gone since the walk. A file that was replaced must not be missing,
/// and a directory stays as the parent of what has been listed in it.
fn successor<C>(
    tree: &Tree,
    entry: &Entry,
    scan: Scan<'_>,
    read: &mut dyn FnMut(&File) -> Result<C>,
) -> Result<Option<Item<C>>> {
    let file = match rights::with(tree.user.as_ref(), || Ok(tree.open_to_read(&entry.path)?)) {
        Err(error) if is_gone(&error) => None,
        file => Some(file.with_context(|| tree.shown(entry))?),
    };
    let is_file =
        |it: &File| entry.kind == Kind::File && it.metadata().is_ok_and(|it| it.is_file());
    item(tree, entry, scan, file.filter(is_file), read)
}

/// Whether the first store through a new mapping changes the ctime, which it does not on tmpfs.
fn has_exact_times(tree: &Tree) -> Result<bool> {
    let kind = fstatfs(&tree.top)?.filesystem_type();
    Ok([EXT4_SUPER_MAGIC, XFS_SUPER_MAGIC, BTRFS_SUPER_MAGIC].contains(&kind))
}

/// Opens a file or a directory, unless the running job has removed it.
fn open(tree: &Tree, entry: &Entry, scan: Scan<'_>) -> Result<Option<File>> {
    let open = || rights::with(tree.user.as_ref(), || tree.open(entry));
    match matches!(entry.kind, Kind::File | Kind::Directory).then(open).transpose() {
        Err(error) if !scan.is_frozen && is_change(&error) => Ok(None),
        file => file,
    }
}

/// Reads an entry. A file is left out if it is a checkpoint, or could not be opened.
fn item<C>(
    tree: &Tree,
    entry: &Entry,
    scan: Scan<'_>,
    file: Option<File>,
    read: &mut dyn FnMut(&File) -> Result<C>,
) -> Result<Option<Item<C>>> {
    if file.as_ref().is_some_and(|it| tree.withholds(it)) {
        return Err(Encrypted::new(tree.shown(entry)).into());
    }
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
    let (number, born) = entry.identity(file.as_ref(), scan.is_copy, &attributes);
    attributes.extended.retain(|(name, _)| Attributes::is_users(name.as_bytes()));
    // An ACL can take away the permission to set the others, so it comes last.
    attributes.extended.sort_by(|one, other| other.0.as_bytes().cmp(one.0.as_bytes()));
    Ok(Some(Item { form, attributes, number, born, same_as: None }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::{FileExt, MetadataExt};

    #[test]
    fn a_neighbour_may_remove_and_replace_entries_during_a_freeze() -> Result<()> {
        let top = tempfile::tempdir()?;
        let path = |name| top.path().join(name);
        std::fs::create_dir(path("directory"))?;
        for name in ["a", "directory/file", "new", "removed", "replaced"] {
            std::fs::write(path(name), name)?;
        }
        let tree = Tree::new(File::open(&top)?, top.path(), None);
        let listing = Scanner::default().scan(&tree, Scan::ORIGINAL, &mut |file| {
            let text = std::io::read_to_string(file)?;
            if text == "a" {
                std::fs::remove_dir_all(path("directory"))?;
                std::fs::remove_file(path("removed"))?;
                std::fs::rename(path("new"), path("replaced"))?;
            }
            Ok(text)
        })?;
        assert!(listing.keys().eq(["", "a", "directory", "replaced"].map(Path::new)));
        assert_eq!(listing[Path::new("replaced")].form, Form::File("new".into()));
        Ok(())
    }

    #[test]
    fn encrypted_files_are_read_only_below_an_encrypted_top() {
        holon_simkit::needs_root!();
        holon_simkit::encryption::with_encryption(|top| {
            let is_read = |name: &str| {
                let tree = Tree::new(File::open(top.join(name)).expect("there"), top, None);
                let listing = Scanner::default().scan(&tree, Scan::ORIGINAL, &mut |_| Ok(()));
                assert_eq!(tree.check_encryption().is_ok(), listing.is_ok(), "{name}");
                listing.inspect_err(|it| assert!(it.is::<Encrypted>(), "{it:#}")).is_ok()
            };
            assert_eq!(["plain", "mixed/secret", "mixed"].map(is_read), [true, true, false]);
            // A file stays encrypted when it is moved to another directory.
            std::fs::rename(top.join("mixed/secret/file"), top.join("plain/moved")).expect("moved");
            assert!(!is_read("plain"));
        });
    }

    #[test]
    fn a_file_that_is_not_read_again_gets_its_new_access_time() -> Result<()> {
        let top = tempfile::tempdir_in("/var/tmp")?;
        let (path, mut scanner) = (top.path().join("file"), Scanner::default());
        std::fs::write(&path, "text")?;
        let tree = Tree::new(File::open(&top)?, top.path(), None);
        let mut accessed = |reads: &mut u32| {
            let listing = scanner.scan(&tree, Scan::ORIGINAL, &mut |_| {
                *reads += 1;
                Ok(())
            });
            listing.expect("scanned")[Path::new("file")].attributes.accessed
        };
        // The coarse clock has to pass the file's ctime first.
        let mut reads = 0;
        let _ = (1..100_000).find(|scans| {
            accessed(&mut reads);
            reads < *scans
        });
        std::fs::read(&path)?;
        assert_eq!(accessed(&mut reads), path.metadata().map(|it| (it.atime(), it.atime_nsec()))?);
        Ok(())
    }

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
