//! Applies a job's changes to the client's directory, without overwriting local edits.

use std::collections::{BTreeSet, HashMap};
use std::fs::{File, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use crate::entry::{Entry, Kind, Stamp};
use crate::error::{Context, Result};
use crate::names::{as_path, CONFLICTS};
use crate::report::{Note, Reason, Report};
use crate::staging::Staging;
use crate::tree::Tree;
use crate::{content, times};

/// Applies the changes at the `accepted` positions, whose files are staged. Returns a stamp for
/// every change, which is `NONE` unless the local entry now equals the job's.
pub(crate) fn changes(
    tree: &Tree,
    staging: &Staging,
    changes: &[Entry],
    accepted: &BTreeSet<usize>,
    report: &mut Report,
) -> Result<Vec<Stamp>> {
    let mut applier = Applier { tree, staging, linked: HashMap::new(), conflicts: None };
    let accepted = || accepted.iter().map(|at| (*at, &changes[*at]));
    for (_, change) in accepted().rev().filter(|(_, change)| change.kind == Kind::Removed) {
        match applier.remove(change, report).map_err(|error| error.kind()) {
            Ok(()) => {}
            Err(io::ErrorKind::DirectoryNotEmpty) => report.note(&change.path, Reason::NotEmpty),
            Err(kind) => report.note(&change.path, Reason::Failed(kind)),
        }
    }
    let mut stamps = vec![Stamp::NONE; changes.len()];
    for (position, change) in accepted().filter(|(_, change)| change.kind != Kind::Removed) {
        let staged = staging.path(position);
        let reason = match applier.update(change, &staged) {
            Ok(true) => {
                stamps[position] = tree.stamp(&change.path);
                continue;
            }
            Ok(false) => Reason::Conflict,
            Err(error) => Reason::Failed(error.kind()),
        };
        let path = as_path(&change.path);
        let saved =
            applier.set_aside(change, &staged).context("save the job's version of", path)?;
        report.notes.push(Note { path: path.to_path_buf(), reason, saved: Some(saved) });
    }
    Ok(stamps)
}

struct Applier<'a> {
    tree: &'a Tree,
    staging: &'a Staging,
    /// The inode number and mtime of unedited files with several names. Replacing one name changes
    /// the ctime, and thus the stamp, of the others.
    linked: HashMap<Stamp, (u64, i64)>,
    /// The directory for the conflicts of this pull.
    conflicts: Option<String>,
}

impl Applier<'_> {
    fn is_unedited(&mut self, change: &Entry, local: &Metadata) -> bool {
        let identity = (local.ino(), times::modified(local));
        if Stamp::of(local) != change.stamp {
            return self.linked.get(&change.stamp) == Some(&identity);
        }
        if local.is_file() && local.nlink() > 1 {
            self.linked.insert(change.stamp, identity);
        }
        true
    }

    fn remove(&mut self, change: &Entry, report: &mut Report) -> io::Result<()> {
        let Some(local) = self.tree.metadata(&change.path)? else {
            return Ok(());
        };
        if self.is_unedited(change, &local) {
            self.tree.remove(&change.path)?;
            report.removed += 1;
        } else {
            report.note(&change.path, Reason::Conflict);
        }
        Ok(())
    }

    /// Returns false for a conflict.
    fn update(&mut self, change: &Entry, staged: &Path) -> io::Result<bool> {
        if let Some(local) = self.tree.metadata(&change.path)? {
            if !self.is_unedited(change, &local) {
                return self.is_equal(change, staged, &local);
            }
            if local.is_dir() && change.kind == Kind::Directory {
                let mode = change.permissions() & (self.staging.allowed_mode | local.mode());
                self.tree.set_directory_mode(&change.path, mode | (local.mode() & 0o7000))?;
                return Ok(true);
            }
            if local.is_dir() || change.kind != Kind::File {
                self.tree.remove(&change.path)?;
            }
        }
        self.create(&change.path, change, staged)?;
        Ok(true)
    }

    /// Equal content is no conflict, so an interrupted pull can be repeated.
    fn is_equal(&self, change: &Entry, staged: &Path, local: &Metadata) -> io::Result<bool> {
        Ok(match &change.kind {
            Kind::Directory => local.is_dir(),
            Kind::Symlink(to) => local.is_symlink() && self.tree.read_link(&change.path)? == *to,
            Kind::File if local.is_file() && local.len() == change.size => {
                let ours = content::hashes(self.tree.read(&change.path)?.0, u64::MAX)?;
                ours == content::hashes(File::open(staged)?, u64::MAX)?
            }
            _ => false,
        })
    }

    fn create(&self, path: &[u8], change: &Entry, staged: &Path) -> io::Result<()> {
        match &change.kind {
            Kind::Directory => self.tree.make_directory(path, change.permissions()),
            Kind::Symlink(target) => self.tree.make_link(path, target),
            _ => self.tree.install(path, staged),
        }
    }

    fn set_aside(&mut self, change: &Entry, staged: &Path) -> io::Result<PathBuf> {
        let dir = match self.conflicts.take() {
            Some(dir) => dir,
            None => self.make_conflict_directory()?,
        };
        let path = [dir.as_bytes(), b"/", change.path.as_slice()].concat();
        self.conflicts = Some(dir);
        self.create(&path, change, staged)?;
        Ok(as_path(&path).to_path_buf())
    }

    fn make_conflict_directory(&self) -> io::Result<String> {
        let mut number = 1_u64;
        loop {
            let dir = format!("{CONFLICTS}/{number}");
            match self.tree.make_directory(dir.as_bytes(), 0o700) {
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => number += 1,
                made => return made.map(|()| dir),
            }
        }
    }
}
