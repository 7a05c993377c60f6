//! Turns a job's changes into those of a transaction, without overwriting local edits.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, Metadata};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use holon_filetree::names::{self, as_path};
use holon_filetree::{Attributes, Change, Expected, New, Outcome, Staged, Transaction};
use rustix::fs::{Mode, OFlags};

use crate::content::{self, Sink};
use crate::entry::{Entry, Kind, Stamp};
use crate::error::{Context, Result};
use crate::meanwhile::Touches;
use crate::report::{Reason, Report};
use crate::select::Restraint;
use crate::times::{self, SECOND};
use crate::tree::Tree;

/// The files that have arrived in a transaction, with their lengths, by position.
pub(crate) struct Arrivals {
    pub(crate) transaction: Transaction,
    pub(crate) files: BTreeMap<usize, (Staged, u64)>,
    current: Option<Staged>,
}

impl Arrivals {
    pub(crate) fn new(transaction: Transaction) -> Self {
        Self { transaction, files: BTreeMap::new(), current: None }
    }

    fn equals(&mut self, position: usize, mut local: File, path: &Path) -> Result<bool> {
        let (staged, len) = self.files[&position];
        let (mut ours, mut theirs, mut offset) = (Vec::new(), Vec::new(), 0);
        while content::read_block(&mut local, &mut ours).context("read", path)? {
            theirs.resize(ours.len(), 0);
            if self.transaction.read(staged, offset, &mut theirs)? != ours.len() || ours != theirs {
                return Ok(false);
            }
            offset += ours.len() as u64;
        }
        Ok(offset == len)
    }
}

impl Sink for Arrivals {
    fn begin(&mut self, entry: &Entry) -> Result<()> {
        self.current = Some(self.transaction.create(as_path(&entry.path))?);
        Ok(())
    }

    fn write(&mut self, _: &Entry, offset: u64, block: &[u8]) -> Result<()> {
        Ok(self.transaction.write(self.current.expect("a file has begun"), offset, block)?)
    }

    fn end(&mut self, position: usize, len: Option<u64>) -> Result<()> {
        let staged = self.current.take().expect("a file has begun");
        let Some(len) = len else { return Ok(self.transaction.discard(staged)?) };
        self.files.insert(position, (staged, len));
        Ok(self.transaction.set_len(staged, len)?)
    }
}

/// How the client's directory is related to the workspace.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Relation {
    /// It was pushed there.
    Origin,
    /// The same, but the server has rebooted. Damage from a crash looks like a change by the job,
    /// so a change can neither replace nor remove a local entry.
    Rebooted,
    /// It is another one, and empty.
    Empty,
}

/// The decision about one change.
enum Step {
    /// The local entry is already what the job has made of it.
    Done(Stamp),
    /// The entry becomes the job's.
    Apply,
    /// Only its attributes do, because the content is equal.
    Describe,
    /// The local state stays, and the job's version, if there is one, is set aside.
    Refuse(Reason),
}

pub(crate) struct Merge<'a> {
    tree: &'a Tree,
    relation: Relation,
    restraint: Restraint,
    /// The permissions that a new file may have.
    allowed_mode: u32,
    planned: BTreeMap<PathBuf, Change>,
    reasons: BTreeMap<PathBuf, Reason>,
    /// The positions and lengths of the changes whose stamps are known only after the commit.
    applied: Vec<(usize, u64)>,
}

impl<'a> Merge<'a> {
    pub(crate) fn new(
        dir: &Path,
        tree: &'a Tree,
        relation: Relation,
        restraint: Restraint,
    ) -> Self {
        Self {
            tree,
            relation,
            restraint: if relation == Relation::Empty { Restraint::None } else { restraint },
            allowed_mode: allowed_mode(dir),
            planned: BTreeMap::new(),
            reasons: BTreeMap::new(),
            applied: Vec::new(),
        }
    }

    /// Keeps the files that the job has removed, because a result is missing.
    pub(crate) fn spare_removed(&mut self) {
        if self.restraint == Restraint::None {
            self.restraint = Restraint::Removals;
        }
    }

    /// Plans the change at `position`. Returns its stamp, unless [`Merge::conclude`] sets another.
    pub(crate) fn add(
        &mut self,
        position: usize,
        change: &Entry,
        arrivals: &mut Arrivals,
        report: &mut Report,
    ) -> Result<Stamp> {
        let path = as_path(&change.path);
        let new = match &change.kind {
            Kind::Directory => New::Directory,
            Kind::File => New::File(arrivals.files[&position].0),
            Kind::Symlink(target) => New::Symlink(as_path(target).into()),
            Kind::Removed | Kind::Special => New::Removed,
        };
        let (seen, local, step) = match self.tree.state(&change.path) {
            Ok(state) => {
                let (seen, local) = state.unzip();
                let step = self.decide(position, change, (local.as_ref(), &new), arrivals)?;
                (seen, local, step)
            }
            Err(error) => (None, None, Step::Refuse(Reason::Failed(error.kind()))),
        };
        let attributes = self.attributes(change, local.as_ref());
        let (expected, new, stamp) = match step {
            Step::Done(stamp) => return Ok(stamp),
            Step::Apply | Step::Describe => {
                let new = if matches!(step, Step::Describe) { New::Same } else { new };
                let expected = Expected::from(seen);
                self.applied.push((position, arrivals.files.get(&position).map_or(0, |it| it.1)));
                (expected, new, Stamp::NONE)
            }
            Step::Refuse(reason) => {
                let is_postponed = matches!(reason, Reason::History | Reason::MaybeMoved);
                let stamp = if is_postponed { Stamp::PENDING } else { Stamp::NONE };
                if matches!(new, New::Removed | New::Directory) {
                    let is_directory = new == New::Directory || local.is_some_and(|it| it.is_dir());
                    if !(is_postponed && is_directory) {
                        report.note(&change.path, reason);
                    }
                    return Ok(stamp);
                }
                self.reasons.insert(path.into(), reason);
                (Expected::Conflict, new, stamp)
            }
        };
        if self.relation == Relation::Empty {
            self.add_parents(&change.path);
        }
        self.planned.insert(path.into(), Change { path: path.into(), expected, new, attributes });
        Ok(stamp)
    }

    fn decide(
        &self,
        position: usize,
        change: &Entry,
        (local, new): (Option<&Metadata>, &New),
        arrivals: &mut Arrivals,
    ) -> Result<Step> {
        let Some(local) = local else {
            return Ok(match self.relation {
                _ if *new == New::Removed => Step::Done(Stamp::NONE),
                Relation::Empty => Step::Apply,
                _ if self.restraint == Restraint::All => Step::Refuse(Reason::History),
                _ if change.stamp.is_version() || !self.has_parent(&change.path) => {
                    Step::Refuse(Reason::Gone)
                }
                _ => Step::Apply,
            });
        };
        let is_unedited = self.relation == Relation::Origin && Stamp::of(local) == change.stamp;
        // Equal content is no conflict, so an interrupted pull can be repeated.
        let is_equal = match &change.kind {
            Kind::Directory => local.is_dir(),
            Kind::Symlink(to) => self.tree.read_link(&change.path).is_ok_and(|it| it == *to),
            Kind::File if local.len() == arrivals.files[&position].1 => {
                match self.tree.read(&change.path) {
                    Ok((file, _)) => arrivals.equals(position, file, as_path(&change.path))?,
                    Err(_) => false,
                }
            }
            _ => false,
        };
        let is_own_file = local.nlink() == 1 && local.uid() == rustix::process::geteuid().as_raw();
        Ok(match self.restraint {
            Restraint::All if is_equal => Step::Done(Stamp::of(local)),
            _ if is_equal && (!is_unedited || local.is_symlink()) => Step::Done(Stamp::of(local)),
            Restraint::All => Step::Refuse(Reason::History),
            _ if !is_unedited && self.relation == Relation::Rebooted => {
                Step::Refuse(Reason::Unverified)
            }
            _ if !is_unedited => Step::Refuse(Reason::Conflict),
            Restraint::Removals if *new == New::Removed => Step::Refuse(Reason::MaybeMoved),
            _ if is_equal && (local.is_dir() || is_own_file) => Step::Describe,
            _ => Step::Apply,
        })
    }

    fn has_parent(&self, path: &[u8]) -> bool {
        let parent = names::split(path).0;
        parent.is_empty()
            || self.planned.get(as_path(parent)).is_some_and(|it| it.new == New::Directory)
            || self.tree.metadata(parent).ok().flatten().is_some_and(|it| it.is_dir())
    }

    /// An empty directory gets only the changed entries, so it lacks the directories above them.
    fn add_parents(&mut self, path: &[u8]) {
        for parent in names::prefixes(names::split(path).0).map(as_path) {
            self.planned.entry(parent.into()).or_insert_with(|| Change {
                path: parent.into(),
                expected: Expected::Absent,
                new: New::Directory,
                attributes: Attributes::with_mode(self.allowed_mode | 0o700),
            });
        }
    }

    fn attributes(&self, change: &Entry, local: Option<&Metadata>) -> Attributes {
        let is_directory = change.kind == Kind::Directory;
        let local = local.filter(|it| if is_directory { it.is_dir() } else { it.is_file() });
        let old = local.map_or(0, Metadata::mode);
        let flags = if is_directory { old & 0o7000 } else { 0 };
        Attributes {
            modified: (change.kind == Kind::File).then(|| times::to_pair(change.mtime)),
            ..Attributes::with_mode(change.permissions() & (self.allowed_mode | old) | flags)
        }
    }

    /// Returns the changes of the transaction, and the paths of those that only set an mtime.
    pub(crate) fn changes(&mut self, touches: Touches) -> (Vec<Change>, BTreeSet<PathBuf>) {
        let mut touched = BTreeSet::new();
        for path in touches.paths.iter().filter(|_| self.restraint != Restraint::All) {
            let Ok(Some((seen, local))) = self.tree.state(path) else { continue };
            let path = PathBuf::from(as_path(path));
            let attributes = Attributes {
                modified: Some(times::to_pair(touches.time.max(times::modified(&local)))),
                ..Attributes::with_mode(local.mode() & 0o7777)
            };
            let expected = Expected::Entry(seen);
            self.planned.entry(path.clone()).or_insert_with(|| {
                touched.insert(path.clone());
                Change { path, expected, new: New::Same, attributes }
            });
        }
        (std::mem::take(&mut self.planned).into_values().collect(), touched)
    }

    /// Reports the outcome, and sets the stamps of the entries that now equal the job's.
    pub(crate) fn conclude(
        self,
        outcome: Outcome,
        changes: &[Entry],
        stamps: &mut [Stamp],
        report: &mut Report,
    ) {
        let failed: BTreeSet<&Path> = outcome.problems.iter().map(|it| it.0.as_path()).collect();
        for (position, len) in &self.applied {
            let change = &changes[*position];
            let local = self.tree.metadata(&change.path).ok().flatten();
            // An edit since the commit must not be taken for the result. FAT rounds times.
            let is_result = |it: &Metadata| {
                let early = change.mtime.saturating_sub(times::modified(it));
                !it.is_file() || it.len() == *len && (0..=2 * SECOND).contains(&early)
            };
            if !failed.contains(as_path(&change.path)) {
                stamps[*position] = local.filter(is_result).as_ref().map_or(Stamp::NONE, Stamp::of);
            }
        }
        let first = report.notes.len();
        report.add(outcome);
        for note in &mut report.notes[first..] {
            note.reason = self.reasons.get(&note.path).copied().unwrap_or(note.reason);
            let position =
                changes.binary_search_by(|it| it.path[..].cmp(names::as_bytes(&note.path)));
            let Ok(position) = position else { continue };
            if matches!(changes[position].kind, Kind::Removed | Kind::Directory) {
                note.other = None;
                continue;
            }
            if note.reason == Reason::NotEmpty {
                note.reason = Reason::Conflict;
            }
            let is_saved = |it: &PathBuf| self.tree.stamp(names::as_bytes(it)) != Stamp::NONE;
            note.other = note.other.take().filter(is_saved);
            if note.other.is_none() {
                stamps[position] = Stamp::PENDING;
                report.is_withheld = true;
            }
        }
    }
}

/// The permissions that the umask, or a default ACL, leaves to a new file in `dir`.
fn allowed_mode(dir: &Path) -> u32 {
    let flags = OFlags::TMPFILE | OFlags::WRONLY | OFlags::CLOEXEC;
    let probe =
        rustix::fs::open(dir, flags, Mode::from_raw_mode(0o777)).and_then(rustix::fs::fstat);
    probe.map(|stat| stat.st_mode & 0o777).unwrap_or_else(|_| {
        let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
        let mask = status.lines().find_map(|line| line.strip_prefix("Umask:"));
        0o777 & !mask.and_then(|it| u32::from_str_radix(it.trim(), 8).ok()).unwrap_or(0o022)
    })
}
