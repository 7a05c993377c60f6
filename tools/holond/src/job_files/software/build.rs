//! Builds the copy of a tree, from the equal files that this node has and from another node.

use super::catalog::Tree;
use super::listing::{Entry, Form, Listing};
use super::store::{self, Draft};
use super::walk::ACL;
use crate::job::carried::STUB_OWNER;
use crate::job_files::digest::{hash, path_of};
use crate::job_files::{JobFiles, Progress};
use anyhow::{bail, ensure, Context, Result};
use ckpt::object::fs::{is_packaged, may_be_copied};
use holon_filetree::discard::remove_own;
use nix::fcntl::AT_FDCWD;
use nix::sys::stat::{futimens, lstat, utimensat, UtimensatFlags};
use nix::sys::time::TimeSpec;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeSet, HashMap};
use std::fs::{self, File, OpenOptions, Permissions};
use std::os::unix::fs::{fchown, lchown, symlink, FileExt, MetadataExt, PermissionsExt};
use std::path::Path;
use std::sync::Arc;

/// The most content, and the most files, in one request.
pub(super) const BATCH_LEN: u64 = 512 << 10;
pub(super) const BATCH_FILES: usize = 512;
/// The most content that one request has the other node hash.
const HASHED_LEN_MAX: u64 = 128 << 20;
const BLOCK_LEN: u64 = 4096;

/// A part of the file with this index in a listing.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Range {
    pub(super) index: usize,
    pub(super) offset: u64,
    pub(super) len: u64,
}

/// A node that has the tree.
pub(super) trait Supplier {
    /// The hashes of these files, or `None` for one that has changed.
    fn hashes(&self, indexes: &[usize]) -> Result<Vec<Option<[u64; 2]>>>;

    /// The content of all ranges, and the indexes of the files that have changed.
    fn read(&self, ranges: &[Range]) -> Result<(Vec<u8>, Vec<usize>)>;
}

/// A file differs from its listing.
#[derive(Debug, thiserror::Error)]
#[error("{0} has changed while it was being copied; a job needs `--carry` for such a directory")]
pub(super) struct Changed(String);

pub(super) fn hash_of(tree: &Tree, entry: &Entry) -> Option<[u64; 2]> {
    let file = tree.open(entry)?;
    let hash = hash(&file).ok().filter(|_| tree.still_has(entry, &file))?;
    Some([(hash >> 64) as u64, hash as u64])
}

/// A file of this node that resembles a wanted one.
#[derive(Clone, Copy)]
struct Local<'a> {
    tree: &'a Tree,
    entry: &'a Entry,
    /// Whether the content is known to be the same.
    is_equal: bool,
}

impl Local<'_> {
    /// Whether the copy may share its inode. An original that may be edited in place must not, and
    /// a set-ID program must not outlive its upgrade.
    fn may_link(&self, wanted: &Entry) -> bool {
        let [mode, uid, _] = self.entry.rights;
        let is_final = || {
            let path = [b"/", self.entry.path.as_bytes()].concat();
            is_packaged(&path) && may_be_copied(uid, mode) && mode & 0o6000 == 0
        };
        self.entry.modified == wanted.modified && (self.tree.is_copy || is_final())
    }
}

/// Where each file of a tree is going to come from.
pub(super) struct Plan<'a> {
    listing: &'a Listing,
    /// By the index of the entry.
    local: Vec<Option<Local<'a>>>,
}

impl<'a> Plan<'a> {
    /// `trees` are those of this node that have the same owner.
    pub(super) fn new(listing: &'a Listing, trees: &'a [Arc<Tree>]) -> Self {
        let mut local = vec![None::<Local<'_>>; listing.entries.len()];
        for tree in trees {
            let files = tree.listing.entries.iter().filter(|it| it.is_file());
            let by_path: HashMap<_, _> = files.map(|it| (it.path.as_bytes(), it)).collect();
            for (wanted, best) in listing.entries.iter().zip(&mut local) {
                let found = by_path.get(wanted.path.as_bytes()).filter(|it| it.resembles(wanted));
                let Some(entry) = found.filter(|_| !best.is_some_and(|it| it.is_equal)) else {
                    continue;
                };
                let is_equal = listing.proves_equal(wanted, &tree.listing, entry);
                let is_better = is_equal || !best.is_some_and(|it| it.may_link(wanted));
                *best = if is_better { Some(Local { tree, entry, is_equal }) } else { *best };
            }
        }
        Self { listing, local }
    }

    /// Compares the content of the files that may be equal, and forgets those that are not.
    pub(super) fn compare(&mut self, supplier: &dyn Supplier) -> Result<()> {
        let entries = &self.listing.entries;
        let is_open = |index: &usize| self.local[*index].is_some_and(|it| !it.is_equal);
        let mut open = Vec::from_iter((0..entries.len()).filter(is_open)).into_iter().peekable();
        while open.peek().is_some() {
            let (mut batch, mut len) = (Vec::new(), 0);
            while let Some(index) =
                open.next_if(|_| batch.len() < BATCH_FILES && len < HASHED_LEN_MAX)
            {
                batch.push(index);
                len += entries[index].len();
            }
            let hashes = supplier.hashes(&batch)?;
            for (at, index) in batch.into_iter().enumerate() {
                let theirs = hashes.get(at).copied().flatten();
                let is_equal =
                    |it: &Local<'_>| theirs.is_some() && hash_of(it.tree, it.entry) == theirs;
                let equal = self.local[index].filter(is_equal);
                self.local[index] = equal.map(|it| Local { is_equal: true, ..it });
            }
        }
        Ok(())
    }

    /// Whether this node has the content of every file.
    pub(super) fn is_all_local(&self) -> bool {
        let mut all = self.listing.entries.iter().zip(&self.local);
        all.all(|(it, local)| !it.is_file() || it.is_cache() || local.is_some_and(|it| it.is_equal))
    }

    /// About how much space the copy takes on the device of the store.
    pub(super) fn space(&self, device: u64) -> u64 {
        let mut is_near = HashMap::new();
        let mut is_linked = |local: &Local<'_>, wanted: &Entry| {
            let files = if local.tree.is_copy { "" } else { "usr" };
            let look =
                || fs::metadata(local.tree.top.join(files)).is_ok_and(|it| it.dev() == device);
            local.may_link(wanted) && *is_near.entry(local.tree.top.clone()).or_insert_with(look)
        };
        let of = |(entry, local): (&Entry, &Option<Local<'_>>)| match entry.form {
            Form::Directory => BLOCK_LEN,
            _ if entry.same_as.is_some() || local.is_some_and(|it| is_linked(&it, entry)) => 0,
            _ => entry.len().saturating_add(BLOCK_LEN - 1) / BLOCK_LEN * BLOCK_LEN,
        };
        self.listing.entries.iter().zip(&self.local).map(of).fold(0, u64::saturating_add)
    }

    /// Creates all entries of a draft.
    pub(super) fn build(
        &self,
        it: &JobFiles,
        draft: &Draft<'_>,
        supplier: &dyn Supplier,
        progress: Progress<'_>,
    ) -> Result<()> {
        let (top, entries) = (draft.top(), &self.listing.entries);
        let mut missing = Vec::new();
        for (index, (entry, local)) in entries.iter().zip(&self.local).enumerate() {
            if index % 1024 == 0 {
                progress(format!("{index} of {} files", entries.len()));
                store::require_room(it, &self.listing.id, 0)?;
            }
            let path = entry.below(&top);
            let is_done = entry.same_as.is_some()
                || create(entry, local.filter(|it| it.is_equal), &path)
                    .with_context(|| format!("cannot create {}", path.display()))?;
            missing.extend((!is_done).then_some(index));
        }
        self.fetch(it, &top, &missing, supplier, progress)?;
        for entry in entries {
            let Some(first) = entry.same_as else { continue };
            let (first, path) = (entries[first].below(&top), entry.below(&top));
            fs::hard_link(first, &path).with_context(|| path.display().to_string())?;
        }
        for entry in entries.iter().filter(|it| it.form == Form::Directory) {
            let (time, flag) = (time_of(entry), UtimensatFlags::NoFollowSymlink);
            utimensat(AT_FDCWD, &entry.below(&top), &time, &time, flag)?;
        }
        Ok(())
    }

    fn fetch(
        &self,
        it: &JobFiles,
        top: &Path,
        missing: &[usize],
        supplier: &dyn Supplier,
        progress: Progress<'_>,
    ) -> Result<()> {
        let entries = &self.listing.entries;
        let total = missing.iter().map(|it| entries[*it].len()).fold(0, u64::saturating_add);
        let ranges_of = |&index: &usize| {
            let end = entries[index].len();
            let offsets = (0..end.max(1)).step_by(BATCH_LEN as usize);
            offsets.map(move |offset| Range { index, offset, len: BATCH_LEN.min(end - offset) })
        };
        let (mut ranges, mut done) = (missing.iter().flat_map(ranges_of).peekable(), 0);
        let mut stale_caches = BTreeSet::new();
        while ranges.peek().is_some() {
            let (mut batch, mut len) = (Vec::new(), 0);
            while let Some(range) =
                ranges.next_if(|it| batch.len() < BATCH_FILES && len + it.len <= BATCH_LEN)
            {
                batch.push(range);
                len += range.len;
            }
            store::require_room(it, &self.listing.id, len)?;
            let (bytes, changed) = supplier.read(&batch)?;
            ensure!(bytes.len() as u64 == len, "the other node has sent a wrong length");
            let mut rest = &bytes[..];
            for range in batch {
                let entry = &entries[range.index];
                let content = rest.split_off(..range.len as usize).unwrap_or_default();
                if changed.contains(&range.index) && !entry.is_cache() {
                    let original = entry.below(path_of(&self.listing.top));
                    bail!(Changed(original.display().to_string()));
                }
                stale_caches.extend(changed.contains(&range.index).then_some(range.index));
                let path = entry.below(top);
                write(entry, &path, range.offset, content)
                    .with_context(|| format!("cannot write {}", path.display()))?;
            }
            done += len;
            progress(format!("{} of {} MiB", done >> 20, total >> 20));
        }
        // A transfer from this copy will in turn find them changed.
        stale_caches.iter().try_for_each(|it| Ok(remove_own(entries[*it].below(top))?))
    }
}

fn time_of(entry: &Entry) -> TimeSpec {
    TimeSpec::new(entry.modified.0, entry.modified.1)
}

/// Creates an entry. Returns false for a file whose content has to be fetched.
fn create(entry: &Entry, local: Option<Local<'_>>, path: &Path) -> Result<bool> {
    let [_, uid, gid] = entry.rights;
    match (&entry.form, local) {
        (Form::File(_), None) => return Ok(false),
        (Form::File(_), Some(local)) => return take(entry, local, path),
        (Form::Link(target), _) => {
            symlink(path_of(target), path)?;
            lchown(path, Some(uid), Some(gid))?;
        }
        (Form::Directory, _) => {
            fs::create_dir(path)?;
            set_attributes(entry, &File::open(path)?)?;
        }
        (Form::SealedDirectory | Form::Sealed, _) => {
            match entry.form {
                Form::Sealed => File::create_new(path).map(drop)?,
                _ => fs::create_dir(path)?,
            }
            lchown(path, Some(STUB_OWNER), None)?;
            fs::set_permissions(path, Permissions::from_mode(0o000))?;
        }
    }
    Ok(true)
}

/// Links to a file of this node or copies it, unless it has changed since it was listed.
fn take(entry: &Entry, local: Local<'_>, path: &Path) -> Result<bool> {
    let original = local.entry.below(&local.tree.top);
    let is_intact = if local.may_link(entry) && fs::hard_link(original, path).is_ok() {
        local.entry.describes(&lstat(path)?, true)
    } else {
        let Some(mut source) = local.tree.open(local.entry) else { return Ok(false) };
        let mut copy = File::create_new(path)?;
        // This shares the blocks where the file system can.
        std::io::copy(&mut source, &mut copy)?;
        set_attributes(entry, &copy)?;
        local.tree.still_has(local.entry, &source)
    };
    if !is_intact {
        remove_own(path)?;
    }
    Ok(is_intact)
}

fn write(entry: &Entry, path: &Path, offset: u64, content: &[u8]) -> Result<()> {
    let file = OpenOptions::new().write(true).create_new(offset == 0).open(path)?;
    let is_last = offset + content.len() as u64 == entry.len();
    if content.iter().any(|byte| *byte != 0) {
        file.write_all_at(content, offset)?;
    } else if is_last {
        file.set_len(entry.len())?;
    }
    if is_last {
        set_attributes(entry, &file)?;
    }
    Ok(())
}

fn set_attributes(entry: &Entry, file: &File) -> Result<()> {
    use xattr::FileExt;
    let [mode, uid, gid] = entry.rights;
    fchown(file, Some(uid), Some(gid))?;
    entry.acl.iter().try_for_each(|acl| file.set_xattr(ACL, acl))?;
    // The jobs that use a copy gain nothing from set-ID programs.
    let kept = if entry.is_file() { 0o777 } else { 0o7777 };
    file.set_permissions(Permissions::from_mode(mode & kept))?;
    Ok(futimens(file, &time_of(entry), &time_of(entry))?)
}
