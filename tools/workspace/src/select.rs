//! Decides which of a job's changes the client takes, and what the others mean for them.
//!
//! A job often moves data: `git stash` from the working tree into `.git`, and `gzip` into a file
//! that may be ignored. If the destination is withheld, the source must not be given up.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use holon_filetree::names::{self, as_bytes, as_path};

use crate::entry::{find, Entry, Kind, Stamp};
use crate::error::Result;
use crate::ignore::Ignore;
use crate::report::{Reason, Report};
use crate::repository::{self, Weight};
use crate::tree::Tree;
use crate::{scan, times};

/// The extensions of files into which a job may pack others.
const ARCHIVES: [&str; 9] = ["7z", "bz2", "gz", "lz4", "tar", "tgz", "xz", "zip", "zst"];

/// What becomes of one change.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fate {
    /// It is merged into the directory.
    Taken,
    /// It stays in the workspace, also through later runs.
    Stays,
    /// The next push undoes it.
    Dropped,
}

/// Which of the taken changes must not be applied.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Restraint {
    None,
    /// The content of a removed file may be in a result that stays in the workspace.
    Removals,
    /// The job has changed the history of the client's repository.
    All,
}

pub(crate) struct Selection {
    /// One for each change.
    pub(crate) fates: Vec<Fate>,
    pub(crate) restraint: Restraint,
    /// Whether the next push would destroy the only copy of a result.
    pub(crate) needs_hold: bool,
}

pub(crate) struct Selector<'a> {
    pub(crate) dir: &'a Path,
    pub(crate) tree: &'a Tree,
    pub(crate) ignore: &'a Ignore,
    pub(crate) changes: &'a [Entry],
    /// Whether the server keeps ignored results, which that of release 0.2.0 does not.
    pub(crate) server_keeps: bool,
}

impl Selector<'_> {
    pub(crate) fn select(&self, report: &mut Report) -> Result<Selection> {
        let (exits, sources) = (self.exits()?, self.protected_sources());
        let (mut fates, mut gravest) = (Vec::new(), Weight::Cache);
        let (mut noted, mut has_ignored) = (BTreeSet::new(), false);
        // The withheld files and links, and whether each is new and in no withheld directory.
        let mut destinations = Vec::new();
        for change in self.changes {
            let path = change.path.as_slice();
            let is_removal = change.kind == Kind::Removed;
            let ignored = self.ignore.covering(path, change.kind == Kind::Directory);
            let protected = names::protected_prefix(path);
            let source = protected.filter(|top| sources.contains(top));
            let withheld = if is_removal && (ignored.is_some() || change.stamp == Stamp::WITHHELD) {
                fates.push(Fate::Dropped);
                continue;
            } else if let Some(top) = ignored {
                if self.is_new(top) && !std::mem::replace(&mut has_ignored, true) {
                    let reason =
                        if self.server_keeps { Reason::Ignored } else { Reason::Discarded };
                    report.note(top, reason);
                }
                top
            } else if let Some(top) = source.filter(|top| !self.is_in_added_module(top, path)) {
                let weight = repository::weigh(top, change, !change.stamp.is_version());
                gravest = gravest.max(weight);
                report.is_undone |= weight > Weight::Cache && !self.may_register_module(top, path);
                if weight > Weight::Cache && noted.insert(top) {
                    report.note(top, Reason::Protected);
                }
                fates.push(Fate::Dropped);
                continue;
            } else if let Some(top) = protected {
                if source.is_none() && self.is_new(top) && noted.insert(top) {
                    report.note(top, Reason::Protected);
                }
                top
            } else if let Some(reason) = refusal(change, &exits) {
                report.note(path, reason);
                if reason == Reason::SetId {
                    gravest = gravest.max(Weight::Content);
                }
                path
            } else {
                fates.push(Fate::Taken);
                continue;
            };
            fates.push(Fate::Stays);
            if matches!(change.kind, Kind::File | Kind::Symlink(_)) {
                destinations.push((change, withheld == path && self.is_new(path)));
            }
        }
        let restraint = match gravest {
            Weight::History => Restraint::All,
            _ if self.may_have_moved(&fates, &destinations) => Restraint::Removals,
            _ => Restraint::None,
        };
        let needs_hold = gravest >= Weight::Content || restraint != Restraint::None;
        Ok(Selection { fates, restraint, needs_hold })
    }

    /// Whether this withheld entry has not been left in the workspace by an earlier run.
    fn is_new(&self, path: &[u8]) -> bool {
        find(self.changes, path).is_none_or(|change| change.stamp != Stamp::WITHHELD)
    }

    /// The protected names with changes that the client has, or has sent.
    fn protected_sources(&self) -> BTreeSet<&[u8]> {
        let (mut all, mut sent) = (BTreeSet::new(), BTreeSet::new());
        for change in self.changes {
            let top = names::protected_prefix(&change.path);
            all.extend(top);
            sent.extend(top.filter(|_| change.stamp.is_version()));
        }
        all.retain(|top| sent.contains(top) || self.tree.stamp(top) != Stamp::NONE);
        all
    }

    /// Whether `path` belongs to the repository of a submodule that a job has cloned into the
    /// client's `top`. It has to stay, like the `.git` file that points to it.
    fn is_in_added_module(&self, top: &[u8], path: &[u8]) -> bool {
        let modules = [top, b"/modules"].concat();
        names::prefixes(path).skip_while(|prefix| *prefix != modules).any(|prefix| {
            let is_repository = || {
                let holds_modules = prefix == modules || names::split(prefix).0 == modules;
                holds_modules || find(self.changes, &[prefix, b"/config"].concat()).is_some()
            };
            find(self.changes, prefix).filter(|it| it.kind == Kind::Directory).is_some_and(|it| {
                it.stamp == Stamp::WITHHELD || it.stamp == Stamp::NONE && is_repository()
            })
        })
    }

    /// Whether this is the configuration of a repository with submodules. `git submodule update
    /// --init` writes to it in every run, because each push restores the client's.
    fn may_register_module(&self, top: &[u8], path: &[u8]) -> bool {
        path == [top, b"/config"].concat()
            && self.tree.stamp(&[top, b"modules"].concat()) != Stamp::NONE
    }

    fn exits(&self) -> Result<BTreeSet<Vec<u8>>> {
        match self.changes.iter().any(|change| matches!(change.kind, Kind::Symlink(_))) {
            true => scan::outside_links(self.dir, self.ignore),
            false => Ok(BTreeSet::new()),
        }
    }

    /// Whether the content of a file that the job has removed may be in a withheld result. Builds
    /// write to their ignored directories all the time, so there the result must suggest it,
    /// unless the server would delete it.
    fn may_have_moved(&self, fates: &[Fate], destinations: &[(&Entry, bool)]) -> bool {
        let (mut removed, mut by_time, mut by_type) =
            (BTreeSet::new(), BTreeSet::new(), BTreeSet::new());
        let taken = self.changes.iter().zip(fates).filter(|(_, fate)| **fate == Fate::Taken);
        for (change, _) in taken.filter(|(it, _)| it.kind == Kind::Removed) {
            let local = self.tree.metadata(&change.path).ok().flatten();
            let Some(local) = local.filter(fs::Metadata::is_file) else { continue };
            removed.insert(names::split(&change.path).1);
            by_time.insert((local.len(), times::modified(&local)));
            by_type.insert((local.len(), as_path(&change.path).extension()));
        }
        let is_suspect = |result: &Entry| {
            let (name, extension) =
                (names::split(&result.path).1, as_path(&result.path).extension());
            let ends = (1..=name.len()).filter(|end| matches!(name.get(*end), None | Some(b'.')));
            let is_copy = by_time.contains(&(result.size, result.mtime))
                || by_type.contains(&(result.size, extension));
            ends.into_iter().any(|end| removed.contains(&name[..end]))
                || is_copy && result.size > 0
                || extension.is_some_and(|it| ARCHIVES.iter().any(|archive| it == *archive))
        };
        !removed.is_empty()
            && destinations
                .iter()
                .any(|(result, is_loose)| *is_loose || !self.server_keeps || is_suspect(result))
    }
}

/// `exits` has the names of the client's own links to the outside. Names are compared, because
/// further links could change what a path resolves to.
fn refusal(change: &Entry, exits: &BTreeSet<Vec<u8>>) -> Option<Reason> {
    change.refusal_by_client().or_else(|| match &change.kind {
        Kind::Symlink(target) if names::is_system_file(target) => system_link_refusal(target),
        Kind::Symlink(target) => names::components(target)
            .any(|name| exits.contains(&name.to_ascii_lowercase()))
            .then_some(Reason::OutsideLink),
        _ => None,
    })
}

/// A link into `/usr` may lead only to an installed file. That tree has links to other places, a
/// directory would let further links reach them, and the client's repository may be in it too.
fn system_link_refusal(target: &[u8]) -> Option<Reason> {
    if names::protected_prefix(target).is_some() {
        return Some(Reason::ProtectedLink);
    }
    let mut existing = as_path(target).ancestors().flat_map(fs::canonicalize);
    let is_inside = existing.next().is_some_and(|it| names::is_system_file(as_bytes(&it.join(""))));
    (!is_inside || as_path(target).is_dir()).then_some(Reason::OutsideLink)
}
