//! Copies kept versions back, in a transaction of its own.

use crate::change::{Attributes, Change, Expected, New, Outcome};
use crate::entry::{Origin, Version};
use crate::error::{Context, Error, Result};
use crate::fs::{Access, Fs, Kind};
use crate::inode;
use crate::store::Store;
use crate::transaction::{Options, Transaction};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

/// The modes of removed directories are not kept, and they may have kept other users out.
const PARENT_MODE: u32 = 0o700;

impl<F: Fs> Store<F> {
    /// Copies the versions of an entry to their paths below the directory `into`: all of them, or
    /// those at and below the paths in `only`. An entry that exists there is a conflict, unless
    /// `overwrite` is set, which keeps it in turn.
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
    for version in versions {
        let present = transaction.stat(&version.path)?;
        changes.push(match present.is_some() && !overwrite {
            true => {
                let (path, attributes) = (version.path.clone(), Attributes::default());
                Change { path, expected: Expected::Conflict, new: New::Same, attributes }
            }
            false => copy(transaction, version, present.into())?,
        });
    }
    Ok(changes)
}

fn copy<F: Fs>(
    transaction: &mut Transaction<F>,
    Version { path, place, stat }: &Version<F>,
    expected: Expected,
) -> Result<Change> {
    const READ: &str = "read the kept version of";
    let (directory, name) = place.0.locate(&place.1).context(READ, path)?;
    let (fs, at) = (&directory.fs, directory.entry(name));
    let new = match stat.kind {
        Kind::Directory => New::Directory,
        Kind::Symlink => New::Symlink(fs.read_link(at).context(READ, path)?),
        Kind::Special(kind, device) => New::Special(kind, device),
        Kind::File => {
            let file = inode::open_unlocked(fs, at, Access::Read).context(READ, path)?;
            let (staged, mut written) = (transaction.create(path)?, Ok(()));
            transaction.set_len(staged, stat.len)?;
            let read = inode::each_block(fs, &file, 0..stat.len, |block, bytes| {
                written = transaction.write(staged, block.start, bytes);
                written.as_ref().copied().map_err(|_| std::io::ErrorKind::Other.into())
            });
            written.and(read.context(READ, path))?;
            New::File(staged)
        }
    };
    let attributes = fs.open(at, Access::Path).and_then(|it| inode::attributes_of(fs, &it));
    Ok(Change { path: path.clone(), expected, new, attributes: attributes.context(READ, path)? })
}
