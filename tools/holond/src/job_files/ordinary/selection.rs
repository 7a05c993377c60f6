//! A set of files and directory trees, with a limit on its size.
//!
//! The caller has the rights of the job's user. What that user cannot read is left out, and so is
//! what is encrypted.

use crate::host::encryption::is_encrypted;
use crate::host::restrictions::protection;
use crate::job::carried::ENTRIES_MAX as COPIED_MAX;
use nix::fcntl::{AtFlags, AT_FDCWD};
use nix::unistd::{faccessat, AccessFlags};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fs::{self, Metadata};
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

/// The most content and entries that are taken without proof that the job needs them. The job is
/// frozen while the entries are compared with their copies.
const LEN_MAX: u64 = 1 << 30;
const ENTRIES_MAX: usize = 20_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Rule {
    /// The entry is taken, which says nothing about what is below it.
    Entry,
    /// A directory is taken with all that is below it, including files that are created later.
    Tree,
    Left,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Selection {
    rules: BTreeMap<PathBuf, Rule>,
    /// Looking at one of these could block, and a copy stays on one file system.
    mount_points: BTreeSet<PathBuf>,
    /// The trees that have not fitted, so that none is measured twice.
    too_large: BTreeSet<PathBuf>,
    /// The results of [`Self::width`].
    widths: BTreeMap<PathBuf, usize>,
    len: u64,
    entries: usize,
}

impl Selection {
    pub(super) fn new(mount_points: BTreeSet<PathBuf>) -> Self {
        Self { mount_points, ..Self::default() }
    }

    pub(super) fn contains(&self, path: &Path) -> bool {
        self.rules.get(path).map_or_else(|| self.has_tree(path), |rule| *rule != Rule::Left)
    }

    fn has_tree(&self, path: &Path) -> bool {
        let mut rules = path.ancestors().filter_map(|it| self.rules.get(it));
        rules.find(|rule| **rule != Rule::Entry) == Some(&Rule::Tree)
    }

    /// Whether something below a directory may be missing.
    pub(super) fn is_partial(&self, top: &Path) -> bool {
        let mut left = self.rules.iter().filter(|(_, rule)| **rule == Rule::Left);
        !self.has_tree(top) || left.any(|(path, _)| path.starts_with(top))
    }

    /// A mount point on the way from `top` down to `path`.
    pub(super) fn mount_between<'a>(&self, top: &Path, path: &'a Path) -> Option<&'a Path> {
        path.ancestors().take_while(|it| *it != top).find(|it| self.mount_points.contains(*it))
    }

    pub(super) fn leave(&mut self, path: &Path) {
        self.rules.insert(path.into(), Rule::Left);
    }

    /// Takes an entry and the directories that lead to it, whatever its size.
    pub(super) fn require(&mut self, path: &Path) {
        for path in path.ancestors() {
            self.rules.entry(path.into()).or_insert(Rule::Entry);
        }
    }

    /// Takes an entry if there is room for it.
    pub(super) fn add(&mut self, path: &Path, data: &Metadata) {
        if self.contains(path) || !can_be_copied(path, data) {
            return;
        }
        // Each other entry of a further directory becomes a stub.
        let directories = path.ancestors().skip(usize::from(!data.is_dir()));
        let further: Vec<_> = directories.take_while(|it| !self.contains(it)).collect();
        let stubs: usize = further.into_iter().map(|it| self.width(it)).sum();
        let (len, entries) = (self.len.saturating_add(stored_len(data)), self.entries + stubs);
        if len <= LEN_MAX && entries <= ENTRIES_MAX {
            (self.len, self.entries) = (len, entries);
            self.require(path);
        }
    }

    /// Whether there is room for a stub of each entry of a directory.
    pub(super) fn has_room_in(&mut self, directory: &Path) -> bool {
        self.entries + self.width(directory) <= ENTRIES_MAX
    }

    /// The number of a directory's entries, up to the most that can be copied.
    pub(super) fn width(&mut self, directory: &Path) -> usize {
        let count = || fs::read_dir(directory).map_or(0, |all| all.take(COPIED_MAX).count());
        *self.widths.entry(directory.into()).or_insert_with(count)
    }

    /// Takes a directory with all that is below it, and returns false if there is no room for that.
    pub(super) fn add_tree(&mut self, top: &Path) -> bool {
        if self.has_tree(top) || self.too_large.contains(top) {
            return self.has_tree(top);
        }
        let (mut len, mut entries) = (self.len, self.entries);
        let (mut todo, mut left) = (vec![top.to_owned()], Vec::new());
        while let Some(directory) = todo.pop() {
            for (path, data) in children(&directory, &self.mount_points) {
                entries += 1;
                match data.filter(|data| can_be_copied(&path, data)) {
                    None => left.push(path),
                    Some(data) if data.is_dir() && !self.has_tree(&path) => todo.push(path),
                    Some(_) if self.contains(&path) => {}
                    Some(data) => len = len.saturating_add(stored_len(&data)),
                }
                if len > LEN_MAX || entries > ENTRIES_MAX {
                    self.too_large.insert(top.into());
                    return false;
                }
            }
        }
        (self.len, self.entries) = (len, entries);
        self.require(top);
        self.rules.insert(top.into(), Rule::Tree);
        left.iter().for_each(|path| self.leave(path));
        true
    }

    /// Takes the entries below `top` that were changed or read after `since`, the latest first. The
    /// search is limited, and looks at the nearest directories first.
    pub(super) fn add_recent(&mut self, top: &Path, since: (i64, i64), uid: u32) {
        let (mut todo, mut found) = (VecDeque::from([top.to_owned()]), Vec::new());
        let mut unseen = ENTRIES_MAX;
        while let Some(directory) = todo.pop_front().filter(|_| unseen > 0) {
            for (path, data) in children(&directory, &self.mount_points).take(unseen) {
                unseen -= 1;
                let Some(data) = data.filter(|it| it.uid() == uid) else { continue };
                // A socket or a pipe that the job does not have open is another program's.
                if data.file_type().is_socket() || data.file_type().is_fifo() {
                    continue;
                }
                // These have the keys and caches of the user's other programs.
                let is_hidden = path.file_name().is_some_and(|it| it.as_encoded_bytes()[0] == b'.');
                if data.is_dir() && (is_hidden && !self.contains(&path) || self.has_tree(&path)) {
                    continue;
                }
                todo.extend(data.is_dir().then(|| path.clone()));
                // This search itself reads the directories.
                let read = data.is_file().then(|| (data.atime(), data.atime_nsec()));
                let used = (data.ctime(), data.ctime_nsec()).max(read.unwrap_or_default());
                if used >= since || data.is_symlink() && directory == top {
                    found.push((used, path, data));
                }
            }
        }
        found.sort_by_key(|(used, ..)| std::cmp::Reverse(*used));
        found.iter().for_each(|(_, path, data)| self.add(path, data));
    }
}

/// The entries of a directory that still exist. A mount point has no metadata.
fn children<'a>(
    directory: &Path,
    mount_points: &'a BTreeSet<PathBuf>,
) -> impl Iterator<Item = (PathBuf, Option<Metadata>)> + 'a {
    fs::read_dir(directory).into_iter().flatten().flatten().filter_map(|entry| {
        let path = entry.path();
        let data = (!mount_points.contains(&path)).then(|| entry.metadata());
        Some((path, data.transpose().ok()?))
    })
}

/// Holes are not copied.
pub(super) fn stored_len(data: &Metadata) -> u64 {
    data.len().min(data.blocks().saturating_mul(512))
}

pub(super) fn can_be_copied(path: &Path, data: &Metadata) -> bool {
    let access = match data.file_type() {
        _ if is_encrypted(path) => return false,
        kind if kind.is_dir() => AccessFlags::R_OK | AccessFlags::X_OK,
        kind if kind.is_file() => AccessFlags::R_OK,
        kind => return !kind.is_block_device() && !kind.is_char_device(),
    };
    // A running job may create a file of the same name again.
    let result = faccessat(AT_FDCWD, path, access, AtFlags::AT_EACCESS);
    matches!(result, Ok(()) | Err(nix::errno::Errno::ENOENT)) && protection(path).is_none()
}
