//! Makes a workspace equal to the client's listing.

use std::collections::BTreeMap;
use std::fs::{File, Permissions};
use std::io;
use std::mem::discriminant;
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

use holon_filetree::discard::{remove_own, Receipt};
use holon_filetree::names::{self, as_path, IGNORE_FILE};

use crate::content::{Sink, Transfer, Want};
use crate::entry::{find, Entry, Kind, Stamp};
use crate::error::{Context, Error, Result};
use crate::index::{Index, Pair};
use crate::link::Link;
use crate::report::Report;
use crate::tree::Tree;
use crate::{space, times};

/// The file beside the workspace in which a received file is assembled.
const INCOMING: &str = "incoming";

struct Mirror<'a> {
    tree: &'a Tree,
    receipt: &'a Receipt,
    /// What the client has.
    listing: &'a [Entry],
    index: &'a mut Index,
    incoming: PathBuf,
    file: Option<File>,
}

/// Updates the workspace, whose scan is `present`, and assembles files in `scratch`. Returns the
/// number of entries removed.
pub(crate) fn update(
    link: &mut Link<'_>,
    (tree, scratch, receipt): (&Tree, &Path, &Receipt),
    index: &mut Index,
    present: Vec<Entry>,
    mut listing: Vec<Entry>,
) -> Result<u64> {
    validate(&listing)?;
    let rules = find(&listing, IGNORE_FILE.as_bytes()).map(|entry| entry.stamp);
    let known = Some(index.pair(IGNORE_FILE.as_bytes()).client).filter(|it| it.is_version());
    if rules != known {
        spare_withheld(index, &present, &listing)?;
        // The next pull offers these again, and the client may now take them.
        let withheld = index.pairs.values_mut().filter(|pair| pair.client == Stamp::WITHHELD);
        withheld.for_each(|pair| pair.server = Stamp::NONE);
    }
    let before = present.len();
    let present = prune((tree, receipt), index, present, &listing)?;
    times::date_sources(&mut listing, index.pushed, index.received);
    raise_times(index, &present, &mut listing);
    let incoming = scratch.join(INCOMING);
    Mirror { tree, receipt, listing: &listing, index, incoming, file: None }
        .fill(link, &present, scratch)?;
    Ok((before - present.len()) as u64)
}

/// Fails if a path that the client has ceased to ignore would overwrite a result that it never got.
fn spare_withheld(index: &Index, present: &[Entry], listing: &[Entry]) -> Result<()> {
    let is_overwritten = |old: &&Entry| {
        find(listing, &old.path).is_some_and(|new| old.kind != new.kind || old.kind == Kind::File)
            && names::prefixes(&old.path).any(|it| index.pair(it).client == Stamp::WITHHELD)
            && names::protected_prefix(&old.path).is_none()
    };
    let first = present.iter().find(is_overwritten);
    first.map_or(Ok(()), |old| Err(Error::Withheld(as_path(&old.path).into())))
}

/// Removes what the client neither has nor has left here, and returns the rest.
fn prune(
    (tree, receipt): (&Tree, &Receipt),
    index: &mut Index,
    present: Vec<Entry>,
    listing: &[Entry],
) -> Result<Vec<Entry>> {
    let is_withheld = |path: &[u8]| {
        names::prefixes(path).find(|prefix| !is_directory(listing, prefix)).is_some_and(|top| {
            index.pair(top).client == Stamp::WITHHELD && find(listing, top).is_none()
        })
    };
    let mut kept = Vec::with_capacity(present.len());
    for old in present.into_iter().rev() {
        let stays = match find(listing, &old.path) {
            Some(new) => discriminant(&new.kind) == discriminant(&old.kind),
            None => is_withheld(&old.path),
        };
        match stays {
            true => kept.push(old),
            false => tree.remove(&old.path, receipt).context("remove", as_path(&old.path))?,
        }
    }
    kept.reverse();
    index.pairs.retain(|path, _| find(&kept, path).is_some());
    Ok(kept)
}

/// Makes each changed source newer than the results that stay in the workspace. These have the
/// server's times, so an edit during their run, or on a slow clock, would look older than them.
fn raise_times(index: &mut Index, present: &[Entry], listing: &mut [Entry]) {
    let earlier = std::mem::take(&mut index.raised);
    let own = present.iter().filter(|old| find(listing, &old.path).is_none());
    let Some(newest) = own.filter(|old| old.kind == Kind::File).map(|old| old.mtime).max() else {
        return;
    };
    let newest = newest.min(index.received);
    let mut changed: BTreeMap<i64, Vec<&mut Entry>> = BTreeMap::new();
    for entry in listing.iter_mut().filter(|entry| entry.kind == Kind::File) {
        let pair = index.pair(&entry.path);
        let is_intact = |old: &Entry| [Stamp::NONE, old.stamp].contains(&pair.server);
        if pair.client == entry.stamp && find(present, &entry.path).is_some_and(is_intact) {
            if let Some(time) = earlier.get(&entry.path) {
                entry.mtime = *time;
                index.raised.insert(entry.path.clone(), *time);
            }
        } else if entry.mtime <= newest && names::protected_prefix(&entry.path).is_none() {
            changed.entry(entry.mtime).or_default().push(entry);
        }
    }
    for (rank, entries) in (1..).zip(changed.into_values()) {
        for entry in entries {
            entry.mtime = newest + rank * times::STEP;
            index.raised.insert(entry.path.clone(), entry.mtime);
        }
    }
}

impl Mirror<'_> {
    fn fill(mut self, link: &mut Link<'_>, present: &[Entry], scratch: &Path) -> Result<()> {
        let (tree, listing) = (self.tree, self.listing);
        let mut outdated = Vec::new();
        for (position, entry) in listing.iter().enumerate() {
            if !find(present, &entry.path).is_some_and(|old| self.reuse(entry, old)) {
                outdated.push(position);
            }
        }
        let entries: Vec<&Entry> = outdated.iter().map(|at| &listing[*at]).collect();
        let room = space::room_for(scratch, &entries)?;
        let mut wants = Vec::new();
        for (position, entry) in outdated.into_iter().zip(entries) {
            let exists = find(present, &entry.path).is_some();
            if entry.kind == Kind::File {
                let basis = exists.then(|| tree.read(&entry.path)).and_then(io::Result::ok);
                wants.push(Want::new(position, entry, basis.map(|(file, _)| file)));
            } else {
                self.create(entry, exists).context("create", as_path(&entry.path))?;
                self.record(entry);
            }
        }
        let mut report = Report::default();
        Transfer::new(link, tree, listing, &mut report).receive(&wants, room, &mut self)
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
                self.tree.remove(&entry.path, self.receipt)?;
            }
            return self.tree.make_link(&entry.path, target);
        }
        if !exists {
            self.tree.make_directory(&entry.path)?;
        }
        self.tree.set_directory_mode(&entry.path, entry.permissions())
    }

    fn record(&mut self, entry: &Entry) {
        let pair = Pair { client: entry.stamp, server: self.tree.stamp(&entry.path) };
        self.index.pairs.insert(entry.path.clone(), pair);
    }
}

impl Sink for Mirror<'_> {
    fn begin(&mut self, entry: &Entry) -> Result<()> {
        let create = || File::create_new(&self.incoming);
        let file = create().or_else(|_| remove_own(&self.incoming).and_then(|()| create()));
        self.file = Some(file.context("create", as_path(&entry.path))?);
        Ok(())
    }

    fn write(&mut self, entry: &Entry, offset: u64, block: &[u8]) -> Result<()> {
        let file = self.file.as_ref().expect("a file has begun");
        file.write_all_at(block, offset).context("write", as_path(&entry.path))
    }

    /// Each file is installed at once, so a repeated push does not send it again.
    fn end(&mut self, position: usize, len: Option<u64>) -> Result<()> {
        let (entry, file) = (&self.listing[position], self.file.take().expect("a file has begun"));
        let path = as_path(&entry.path);
        let Some(len) = len else {
            self.index.pairs.remove(&entry.path);
            return match self.tree.remove(&entry.path, self.receipt) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
                removed => removed.context("remove", path),
            };
        };
        file.set_len(len).context("write", path)?;
        match file.set_permissions(Permissions::from_mode(entry.permissions())) {
            // The file is ours, so the file system has no modes.
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {}
            result => result.context("set the mode of", path)?,
        }
        file.set_modified(times::to_system(entry.mtime)).context("set the time of", path)?;
        self.tree.install(&entry.path, &self.incoming).context("write", path)?;
        self.record(entry);
        Ok(())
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
