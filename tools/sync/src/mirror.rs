//! Makes a workspace equal to the client's listing.

use std::io;
use std::mem::discriminant;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use crate::content::{Transfer, Want};
use crate::entry::{find, Entry, Kind, Stamp};
use crate::error::{Context, Error, Result};
use crate::index::{Index, Pair};
use crate::link::Link;
use crate::names::{self, as_path};
use crate::report::Report;
use crate::staging::Staging;
use crate::times;
use crate::tree::Tree;

pub(crate) struct Mirror<'a> {
    pub(crate) tree: &'a Tree,
    /// What the client has.
    pub(crate) listing: &'a [Entry],
    pub(crate) index: &'a mut Index,
}

impl Mirror<'_> {
    /// Updates the workspace, whose scan is `present`, and stages files below `scratch`. Returns
    /// the number of entries removed.
    pub(crate) fn run(
        mut self,
        link: &mut Link<'_>,
        present: Vec<Entry>,
        scratch: &Path,
    ) -> Result<u64> {
        let (tree, listing) = (self.tree, self.listing);
        validate(listing)?;
        let before = present.len();
        let present = self.prune(present)?;
        let mut outdated = Vec::new();
        for (position, entry) in listing.iter().enumerate() {
            if !find(&present, &entry.path).is_some_and(|old| self.reuse(entry, old)) {
                outdated.push(position);
            }
        }
        let entries: Vec<&Entry> = outdated.iter().map(|at| &listing[*at]).collect();
        let staging = Staging::new(scratch, &entries)?;
        let mut wants = Vec::new();
        for (position, entry) in outdated.into_iter().zip(entries) {
            let exists = find(&present, &entry.path).is_some();
            if entry.kind == Kind::File {
                let basis = exists.then(|| tree.read(&entry.path)).and_then(io::Result::ok);
                let basis = basis.map(|(file, _)| file);
                wants.push(Want::new(position, entry, basis, entry.permissions()));
            } else {
                self.create(entry, exists).context("create", as_path(&entry.path))?;
                self.record(entry);
            }
        }
        let mut report = Report::default();
        // Each file is installed at once, so a repeated push does not send it again.
        let transfer = Transfer::new(link, tree, listing, &mut report);
        transfer.receive(&wants, &staging, &mut |position, is_sent| {
            let entry = &listing[position];
            let path = as_path(&entry.path);
            if is_sent {
                tree.install(&entry.path, &staging.path(position)).context("write", path)?;
                self.record(entry);
            } else if find(&present, &entry.path).is_some() {
                tree.remove(&entry.path).context("remove", path)?;
                self.index.pairs.remove(&entry.path);
            }
            Ok(())
        })?;
        Ok((before - present.len()) as u64)
    }

    /// Removes what the client does not have, and returns the rest.
    fn prune(&mut self, present: Vec<Entry>) -> Result<Vec<Entry>> {
        let mut kept = Vec::with_capacity(present.len());
        for old in present.into_iter().rev() {
            let stays = match find(self.listing, &old.path) {
                Some(new) => discriminant(&new.kind) == discriminant(&old.kind),
                None => self.is_unreturned(&old.path),
            };
            match stays {
                true => kept.push(old),
                false => self.tree.remove(&old.path).context("remove", as_path(&old.path))?,
            }
        }
        kept.reverse();
        self.index.pairs.retain(|path, _| find(&kept, path).is_some());
        Ok(kept)
    }

    /// Whether a job has created this entry below a protected name, which the client never got.
    /// A build that has cloned a dependency expects to find its `.git` again.
    fn is_unreturned(&self, path: &[u8]) -> bool {
        names::protected_prefix(path).is_some_and(|prefix| {
            self.index.pairs.get(prefix).is_some_and(|pair| pair.client == Stamp::NONE)
                && find(self.listing, prefix).is_none()
                && is_directory(self.listing, names::split(prefix).0)
        })
    }

    /// Keeps `old` if at most its time differs, as that of the last job's results does.
    fn reuse(&mut self, entry: &Entry, old: &Entry) -> bool {
        let pair = Pair { client: entry.stamp, server: old.stamp };
        if self.index.pair(&entry.path) != pair || old.mode != entry.permissions() {
            return false;
        }
        if old.mtime == entry.mtime {
            return true;
        }
        let is_dated = self.tree.read(&entry.path).is_ok_and(|(file, meta)| {
            meta.nlink() == 1 && file.set_modified(times::to_system(entry.mtime)).is_ok()
        });
        if is_dated {
            self.record(entry);
        }
        is_dated
    }

    /// Creates or updates a link or a directory.
    fn create(&self, entry: &Entry, exists: bool) -> io::Result<()> {
        if let Kind::Symlink(target) = &entry.kind {
            if exists {
                self.tree.remove(&entry.path)?;
            }
            return self.tree.make_link(&entry.path, target);
        }
        if !exists {
            self.tree.make_directory(&entry.path, 0o700)?;
        }
        self.tree.set_directory_mode(&entry.path, entry.permissions())
    }

    fn record(&mut self, entry: &Entry) {
        let pair = Pair { client: entry.stamp, server: self.tree.stamp(&entry.path) };
        self.index.pairs.insert(entry.path.clone(), pair);
    }
}

fn is_directory(listing: &[Entry], path: &[u8]) -> bool {
    path.is_empty() || find(listing, path).is_some_and(|entry| entry.kind == Kind::Directory)
}

fn validate(listing: &[Entry]) -> Result<()> {
    let mut checked: &[u8] = &[];
    for entry in listing {
        if entry.kind == Kind::Removed || entry.refusal_by_server().is_some() {
            return Err(Error::Malformed("a set-ID file, a special file or a link to the outside"));
        }
        let parent = names::split(&entry.path).0;
        if parent != checked && !is_directory(listing, parent) {
            return Err(Error::Outside(as_path(&entry.path).to_path_buf()));
        }
        checked = parent;
    }
    Ok(())
}
