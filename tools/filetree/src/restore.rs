//! Copies kept versions back, in a transaction of its own.

use crate::change::{Attributes, Change, Expected, New, Outcome, Staged};
use crate::entry::{Origin, Part, Version};
use crate::error::{Context, Error, Result};
use crate::fs::{Access, Fs, Kind, Stat};
use crate::inode;
use crate::store::Store;
use crate::transaction::{Options, Transaction};
use crate::tree::{found, Tree};
use std::collections::{BTreeSet, HashMap};
use std::ops::Range;
use std::path::{Path, PathBuf};

const READ: &str = "read the kept version of";
/// The modes of removed directories are not kept, and they may have kept other users out.
const PARENT_MODE: u32 = 0o700;

impl<F: Fs> Store<F> {
    /// Copies the versions of an entry to their paths below the directory `into`: all of them, or
    /// those at and below the paths in `only`. An entry that exists there is a conflict, unless
    /// `overwrite` is set, which keeps it in turn. So is a version of which the store has only the
    /// overwritten bytes, once the edited file has changed again.
    pub fn restore(
        &self,
        id: &str,
        into: &Path,
        only: &[PathBuf],
        overwrite: bool,
    ) -> Result<Outcome> {
        let mut versions = self.versions(id)?;
        if let Some(path) = only.iter().find(|it| !versions.iter().any(|v| v.path.starts_with(it)))
        {
            return Err(Error::Unknown(format!("{id}/{}", path.display())));
        }
        versions.retain(|it| only.is_empty() || only.iter().any(|path| it.path.starts_with(path)));
        let origin = Origin { top: into.into(), job: None, label: format!("recovery of {id}") };
        let options = Options { sets_aside: false, ..Options::per_entry() };
        let mut transaction = Transaction::begin(self, origin, options)?;
        match stage(&mut transaction, &versions, overwrite) {
            Ok(changes) => transaction.commit(changes),
            Err(error) => {
                let _ = transaction.abort();
                Err(error)
            }
        }
    }
}

fn stage<F: Fs>(
    transaction: &mut Transaction<F>,
    versions: &[Version<F>],
    overwrite: bool,
) -> Result<Vec<Change>> {
    let mut changes = Vec::new();
    let parents: BTreeSet<_> = versions.iter().flat_map(|it| it.path.ancestors().skip(1)).collect();
    for path in parents {
        let present = transaction.stat(path)?;
        if !present.is_some_and(|it| it.is_directory()) {
            let expected = present.filter(|_| overwrite).into();
            let attributes = Attributes::with_mode(PARENT_MODE);
            changes.push(Change { path: path.into(), expected, new: New::Directory, attributes });
        }
    }
    let mut files = HashMap::new();
    for version in versions {
        let (path, present) = (version.path.clone(), transaction.stat(&version.path)?);
        let copied = match files.get(&version.inode()).cloned() {
            _ if present.is_some() && !overwrite => None,
            None => copy(transaction, version, present)?,
            linked => linked,
        };
        if let Some(file @ (New::File(_), _)) = &copied {
            files.insert(version.inode(), file.clone());
        }
        let expected = if copied.is_some() { present.into() } else { Expected::Conflict };
        let (new, attributes) = copied.unwrap_or((New::Same, Attributes::default()));
        changes.push(Change { path, expected, new, attributes });
    }
    Ok(changes)
}

/// Returns `None` if the version cannot be put together.
fn copy<F: Fs>(
    transaction: &mut Transaction<F>,
    Version { path, place, stat, part }: &Version<F>,
    present: Option<Stat>,
) -> Result<Option<(New, Attributes)>> {
    let (directory, name) = place.0.locate(&place.1).context(READ, path)?;
    let (fs, at) = (&directory.fs, directory.entry(name));
    let new = match stat.kind {
        Kind::Directory => New::Directory,
        Kind::Symlink => New::Symlink(fs.read_link(at).context(READ, path)?),
        Kind::Special(kind, device) => New::Special(kind, device),
        Kind::File => {
            let file = inode::open_unlocked(fs, at, Access::Read).context(READ, path)?;
            let staged = match part {
                Some(part) => begin_part(transaction, fs, part, present)?,
                None => Some(transaction.create(path)?),
            };
            let Some(staged) = staged else { return Ok(None) };
            transaction.set_len(staged, stat.len)?;
            let ranges = part.iter().flat_map(|it| &it.ranges).map(|it| it.0..it.1.min(stat.len));
            for range in ranges.chain(Some(part.as_ref().map_or(0, |it| it.kept_len)..stat.len)) {
                fill(transaction, (staged, path), (fs, &file), range)?;
            }
            New::File(staged)
        }
    };
    let attributes = fs.open(at, Access::Path).and_then(|it| inode::attributes_of(fs, &it));
    Ok(Some((new, attributes.context(READ, path)?)))
}

/// Stages the bytes that an edit has left, with zeros for the others. Returns `None` if the edited
/// file has changed since.
fn begin_part<F: Fs>(
    transaction: &mut Transaction<F>,
    fs: &F,
    Part { top, path, ranges, kept_len, after, .. }: &Part,
    present: Option<Stat>,
) -> Result<Option<Staged>> {
    let version = |it: &Stat| (it.identity, it.kind, it.len, it.modified);
    let is_edited = |stat: &Stat| after.as_ref().map(version) == Some(version(stat));
    let staged = match present.filter(|it| is_edited(it) && it.mode & 0o400 != 0) {
        Some(present) => transaction.edit(path, &present)?,
        None => {
            let open = || {
                let (directory, name) = Tree::at(fs, top)?.locate(path)?;
                let is_there = directory.stat(name)?.is_some_and(|it| is_edited(&it));
                is_there
                    .then(|| inode::open_unlocked(fs, directory.entry(name), Access::Read))
                    .transpose()
            };
            let Some(file) = found(open()).context(READ, path)?.flatten() else { return Ok(None) };
            let staged = transaction.create(path)?;
            fill(transaction, (staged, path), (fs, &file), 0..*kept_len)?;
            if !is_edited(&fs.stat(&file).context(READ, path)?) {
                return Ok(None);
            }
            staged
        }
    };
    transaction.set_len(staged, *kept_len)?;
    ranges.iter().try_for_each(|it| {
        transaction.zero(staged, it.0, it.1.min(*kept_len).saturating_sub(it.0))
    })?;
    Ok(Some(staged))
}

/// Copies a range of a file to a staged one that has only zeros there.
fn fill<F: Fs>(
    transaction: &mut Transaction<F>,
    (staged, path): (Staged, &Path),
    (fs, file): (&F, &F::Handle),
    range: Range<u64>,
) -> Result<()> {
    let mut written = Ok(());
    let read = inode::each_block(fs, file, range, |block, bytes| {
        written = transaction.write(staged, block.start, bytes);
        written.as_ref().copied().map_err(|_| std::io::ErrorKind::Other.into())
    });
    written.and(read.context(READ, path))
}
