//! Checks changes against the directory, fills the slots, and makes the journal. Nothing here
//! changes an entry of the user's, except for the link count and ctime of a file to be renamed.

use crate::change::{Attributes, Change, Expected, New, Problem, Staged};
use crate::codec::LIST_LEN_MAX;
use crate::error::{Context, Result};
use crate::fs::{Access, Fs, Identity, Stat};
use crate::inode;
use crate::journal::{data_name, is_valid_path};
use crate::journal::{Description, Journal, Move, Patch, Problems};
use crate::names;
use crate::site::Site;
use crate::staging::{Content, Staging};
use crate::swap::settle;
use crate::transaction::Options;
use crate::tree::{found, is_locked, refusal, Tree, UNLOCKED};
use rustix::io::Errno;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::ffi::OsStr;
use std::io;
use std::path::{Path, PathBuf};

const SET_GROUP_ID: u32 = 0o2000;

// The rounds of moves. New names come first, so that a renamed file always has one.
const PUT: u32 = 0;
const REMOVE: u32 = 1;
const REMOVE_DIRECTORY: u32 = 2;
/// For the names that a removal has to free.
const PUT_LATE: u32 = 3;

fn find<'a>(sorted: &'a [Change], path: &Path) -> Option<&'a Change> {
    sorted.binary_search_by(|it| it.path.as_path().cmp(path)).ok().map(|at| &sorted[at])
}

fn old_of(change: &Change) -> Option<Stat> {
    match change.expected {
        Expected::Entry(stat) => Some(stat),
        _ => None,
    }
}

/// The path of a change that no state of the directory would allow.
pub(crate) fn invalid<'a, F: Fs>(sorted: &'a [Change], staging: &Staging<F>) -> Option<&'a Path> {
    let is_valid = |change: &Change| match &change.new {
        new if change.path.as_os_str().is_empty() => {
            matches!(new, New::Same | New::Directory) && change.expected != Expected::Absent
        }
        _ if !is_valid_path(&change.path) => false,
        New::Same => change.expected != Expected::Absent,
        New::File(staged) => staging.get(*staged).is_some(),
        New::Existing(path, stat) => is_valid_path(path) && !stat.is_directory(),
        New::LinkTo(path) => find(sorted, path)
            .is_some_and(|it| matches!(it.new, New::Symlink(_) | New::Special(..))),
        New::Removed | New::Directory | New::Symlink(_) | New::Special(..) => true,
    };
    let repeated = sorted.windows(2).find(|it| it[0].path == it[1].path).map(|it| &it[0]);
    let excess = sorted.get(LIST_LEN_MAX / 2);
    sorted.iter().find(|it| !is_valid(it)).or(repeated).or(excess).map(|it| it.path.as_path())
}

/// Edited content that gets a name which its inode lacks becomes a new file. Under that name, the
/// inode would be neither the old nor the new version until its patch, or for good after a
/// conflict.
pub(crate) fn detach_renamed<F: Fs>(
    site: &mut Site<F>,
    staging: &mut Staging<F>,
    changes: &[Change],
) -> io::Result<()> {
    for change in changes {
        let New::File(staged) = change.new else { continue };
        let base = staging.get(staged).and_then(|it| it.base.as_ref());
        if base.is_some_and(|base| !old_of(change).is_some_and(|it| it.is_like(&base.stat))) {
            staging.detach(site, staged)?;
        }
    }
    Ok(())
}

/// Whether the file that a change expects is open for writing.
fn has_writer<F: Fs>(site: &Site<F>, change: &Change) -> io::Result<bool> {
    if !old_of(change).is_some_and(|it| site.guards(&it)) {
        return Ok(false);
    }
    let asked =
        site.top.locate(&change.path).and_then(|(it, name)| site.fs.has_writer(it.entry(name)));
    Ok(found(asked)?.unwrap_or(false))
}

/// A new file that only extends one which is open for writing is appended to that, so that the
/// writer goes on behind it.
pub(crate) fn append_to_open<F: Fs>(
    site: &mut Site<F>,
    staging: &mut Staging<F>,
    changes: &[Change],
) -> io::Result<()> {
    let mut names = HashMap::<Staged, usize>::new();
    for change in changes {
        if let New::File(staged) = change.new {
            *names.entry(staged).or_default() += 1;
        }
    }
    for change in changes {
        let (New::File(staged), Some(old)) = (&change.new, old_of(change)) else { continue };
        let is_new =
            |it: &Content| it.base.is_none() && it.path == change.path && it.len >= old.len;
        let mut convert = || match names[staged] == 1 && staging.get(*staged).is_some_and(is_new) {
            true if has_writer(site, change)? => staging.append_to(site, *staged, &old),
            _ => Ok(()),
        };
        // The check or the move finds the same problem.
        settle(convert().map(|()| None))?;
    }
    Ok(())
}

fn folded(path: &Path) -> String {
    names::folded(names::as_bytes(path))
}

/// What several changes can share as hard links.
#[derive(PartialEq, Eq, Hash)]
enum Source<'a> {
    Staged(Staged),
    Change(&'a Path),
}

pub(crate) struct Planner<'a, F: Fs> {
    site: &'a mut Site<F>,
    staging: &'a mut Staging<F>,
    /// Sorted by path.
    changes: &'a [Change],
    journal: Journal,
    problems: Problems,
    /// The inodes that are removed, by their folded paths.
    removed: HashSet<(String, Identity)>,
    /// The changes whose names are free only after the removals.
    late: HashSet<&'a Path>,
    /// The area and the slot of the first name.
    firsts: HashMap<Source<'a>, (usize, String)>,
    patches: BTreeMap<Staged, Patch>,
    descriptions: BTreeMap<PathBuf, Description>,
    /// For the new names of the user's files, their present ones.
    sources: HashMap<PathBuf, PathBuf>,
    slots: usize,
}

impl<'a, F: Fs> Planner<'a, F> {
    pub(crate) fn new(
        site: &'a mut Site<F>,
        staging: &'a mut Staging<F>,
        changes: &'a [Change],
    ) -> Self {
        let removals = changes.iter().filter(|it| it.new == New::Removed);
        let removed = removals.filter_map(|it| Some((folded(&it.path), old_of(it)?.identity)));
        let (journal, problems, late, firsts, patches, descriptions) = Default::default();
        let (removed, sources, slots) = (removed.collect(), HashMap::new(), 0);
        Self {
            site,
            staging,
            changes,
            journal,
            problems,
            removed,
            late,
            firsts,
            patches,
            descriptions,
            sources,
            slots,
        }
    }

    /// Returns no journal if a problem prevents all changes.
    pub(crate) fn plan(mut self, options: Options) -> Result<(Option<Journal>, Problems)> {
        self.journal.sets_aside = options.sets_aside;
        self.journal.is_all_or_nothing = options.is_all_or_nothing;
        // All checks come first, because a new link changes the ctime of its file.
        for change in self.changes {
            let problem = match self.check(change) {
                Err(error) => refusal(&error).map(|it| Some(Problem::Refused(it))).ok_or(error),
                checked => checked,
            };
            let problem = problem.context("examine", &self.site.path.join(&change.path))?;
            self.problems.extend(problem.map(|it| (change.path.clone(), it)));
        }
        for change in self.changes {
            if options.is_all_or_nothing && !self.problems.is_empty() {
                break;
            }
            if let Err(error) = self.add(change) {
                let path = self.site.path.join(&change.path);
                let errno = refusal(&error).ok_or(error).context("stage", &path)?;
                self.problems.entry(change.path.clone()).or_insert(Problem::Refused(errno));
            }
        }
        if options.is_all_or_nothing && self.problems.is_empty() {
            self.find_writers().context("examine", &self.site.path)?;
        }
        if options.is_all_or_nothing && !self.problems.is_empty() {
            return Ok((None, self.problems));
        }
        self.complete().context("examine", &self.site.path)?;
        Ok((Some(self.journal), self.problems))
    }

    /// Each move asks again, but by then there is something to undo.
    fn find_writers(&mut self) -> io::Result<()> {
        let patched = self.patches.values().map(|it| &it.old.identity);
        self.site.unguarded.extend(patched.copied().chain(self.journal.staying(&self.problems)));
        for change in self.journal.moves.iter().filter_map(|it| find(self.changes, &it.path)) {
            let problem =
                settle(has_writer(self.site, change).map(|it| it.then_some(Problem::InUse)));
            self.problems.extend(problem?.map(|it| (change.path.clone(), it)));
        }
        Ok(())
    }

    /// The inode of the user's that the change gives a name or patches.
    fn existing(&self, change: &Change) -> Option<(PathBuf, Stat)> {
        match &change.new {
            New::Existing(path, stat) => Some((path.clone(), *stat)),
            New::File(staged) => {
                let content = self.staging.get(*staged)?;
                Some((content.path.clone(), content.base.as_ref()?.stat))
            }
            _ => None,
        }
    }

    fn check(&mut self, change: &'a Change) -> io::Result<Option<Problem>> {
        let (top, path) = (&self.site.top, change.path.as_path());
        let is_expected = match (change.expected, top.stat(path)?) {
            (Expected::Conflict, _) => false,
            (_, None) if change.new == New::Removed => true,
            (Expected::Entry(old), present) => present.is_some_and(|it| it.is_unchanged(&old)),
            (Expected::Absent, Some(it)) if self.removed.contains(&(folded(path), it.identity)) => {
                // The file system ignores case, and the entry is renamed to another spelling.
                self.late.insert(path);
                true
            }
            (Expected::Absent, Some(it)) => it.is_directory() && change.new == New::Directory,
            (Expected::Absent, None) => {
                let parent = path.parent().unwrap_or(path);
                match find(self.changes, parent).map(|it| &it.new) {
                    Some(New::Directory) if !self.problems.contains_key(parent) => true,
                    None | Some(New::Directory | New::Same) => {
                        top.stat(parent)?.is_some_and(|it| it.is_directory())
                    }
                    Some(_) => false,
                }
            }
        };
        if path.parent().is_some_and(|it| self.late.contains(it)) {
            self.late.insert(path);
        }
        let has_source = match self.existing(change) {
            Some((path, seen)) => top.stat(path)?.is_some_and(|it| it.is_unchanged(&seen)),
            None => true,
        };
        if !is_expected || !has_source {
            return Ok(Some(Problem::Conflict));
        }
        let stays = matches!(change.new, New::Removed | New::Same | New::Directory);
        if !stays && old_of(change).is_some_and(|it| it.is_directory()) {
            let is_removed =
                |it| find(self.changes, &path.join(it)).is_some_and(|it| it.new == New::Removed);
            if !top.fs.list(&top.directory(path)?.handle)?.iter().all(is_removed) {
                return Ok(Some(Problem::Conflict));
            }
        }
        Ok(None)
    }

    fn add(&mut self, change: &'a Change) -> io::Result<()> {
        let (path, old) = (&change.path, old_of(change));
        let has_problem = self.problems.contains_key(path);
        let is_directory = old.is_some_and(|it| it.is_directory());
        match (&change.new, old) {
            (New::Removed | New::Same | New::Directory, _) if has_problem => {}
            (New::Removed, None) => {}
            (New::Removed, Some(_)) => self.remove(change)?,
            (New::Same, Some(old)) => self.describe(path, old, &change.attributes),
            (New::Directory, Some(old)) if is_directory => {
                self.describe(path, old, &change.attributes);
            }
            _ => match self.existing(change) {
                Some((source, seen)) => self.reuse(change, &source, &seen)?,
                None => {
                    let step = self.step(change)?;
                    self.fill(change, &step)?;
                    self.put(change, step)?;
                }
            },
        }
        Ok(())
    }

    fn describe(&mut self, path: &Path, old: Stat, attributes: &Attributes) {
        let attributes = Some(attributes.clone());
        self.descriptions.insert(path.into(), Description { path: path.into(), old, attributes });
    }

    /// A move with an empty slot.
    fn step(&mut self, change: &Change) -> io::Result<Move> {
        let area = self.site.area_for(&change.path)?;
        self.site.unsynced.add_directory(&self.site.area(area)?)?;
        self.slots += 1;
        let (path, old) = (change.path.clone(), old_of(change));
        Ok(Move { path, area, slot: self.slots, round: PUT, old, new: None })
    }

    fn push(&mut self, step: Move) -> io::Result<()> {
        if self.site.is_in_store(step.area) {
            return Err(Errno::ACCESS.into());
        }
        self.journal.moves.push(step);
        Ok(())
    }

    fn remove(&mut self, change: &Change) -> io::Result<()> {
        let step = self.step(change)?;
        let is_directory = step.old.is_some_and(|it| it.is_directory());
        self.push(Move { round: if is_directory { REMOVE_DIRECTORY } else { REMOVE }, ..step })
    }

    /// Adds a move whose slot is filled. One with a problem is only there to be set aside.
    fn put(&mut self, change: &Change, mut step: Move) -> io::Result<()> {
        step.new = Some(self.site.area(step.area)?.stat(step.slot_name())?.ok_or(Errno::NOENT)?);
        if step.old.take_if(|it| it.is_directory()).is_some() {
            self.remove(change)?;
            step.round = PUT_LATE;
        } else if self.late.contains(change.path.as_path()) {
            step.round = PUT_LATE;
        }
        self.push(step)
    }

    /// The attributes of a new entry, with what it would inherit from its parent.
    fn inherited(&self, change: &Change) -> io::Result<Attributes> {
        let mut attributes = change.attributes.clone();
        if attributes.owner.is_none() {
            let parent = self.site.existing_parent(&change.path)?.1.own_stat()?;
            if parent.mode & SET_GROUP_ID != 0 {
                attributes.owner = Some((self.site.fs.uid(), parent.gid));
                attributes.mode |= if change.new == New::Directory { SET_GROUP_ID } else { 0 };
            }
        }
        Ok(attributes)
    }

    /// Puts a new inode into the slot.
    fn fill(&mut self, change: &'a Change, step: &Move) -> io::Result<()> {
        let (area, slot, fs) = (self.site.area(step.area)?, step.slot_name(), self.site.fs.clone());
        let (source, new) = match &change.new {
            New::File(staged) => (Source::Staged(*staged), &change.new),
            New::LinkTo(path) => {
                (Source::Change(path), &find(self.changes, path).ok_or(Errno::INVAL)?.new)
            }
            new => (Source::Change(&change.path), new),
        };
        if let Some((index, first)) = self.firsts.get(&source).cloned() {
            return self.link((&self.site.area(index)?, first.as_ref()), step).map(drop);
        }
        let mut attributes = self.inherited(change)?;
        match new {
            New::File(staged) => {
                let index = self.staging.open(self.site, *staged)?.1.area;
                let (from, name) = (self.site.area(index)?, data_name(staged.0));
                match index == step.area {
                    true => {
                        fs.rename(from.entry(&name), area.entry(&slot), crate::fs::Rename::Replace)?
                    }
                    false => self.link((&from, name.as_ref()), step).map(drop)?,
                }
            }
            New::Symlink(target) => fs.make_symlink(area.entry(&slot), target)?,
            New::Special(kind, device) => fs.make_special(area.entry(&slot), *kind, *device)?,
            _ => fs.make_directory(area.entry(&slot))?,
        }
        let handle = area.open(&slot, Access::Path)?;
        if *new == New::Directory {
            self.describe(&change.path, fs.stat(&handle)?, &attributes);
            attributes.mode |= UNLOCKED;
        }
        let is_plain = attributes.owner.is_none() && attributes.modified.is_none();
        if !(matches!(new, New::Symlink(_)) && is_plain) {
            self.site.unsynced.add(&area, slot.as_ref())?;
        }
        inode::describe(&fs, &handle, &attributes)?;
        self.firsts.insert(source, (step.area, slot));
        Ok(())
    }

    /// Puts a link to an entry into the slot. Returns false if it had to be a copy.
    fn link(&mut self, (directory, name): (&Tree<F>, &OsStr), step: &Move) -> io::Result<bool> {
        let (area, slot) = (self.site.area(step.area)?, step.slot_name());
        match self.site.fs.link(directory.entry(name), area.entry(&slot)) {
            Err(error) if refusal(&error).is_some() => {
                let to = (&area, slot.as_ref());
                inode::copy(directory.entry(name), to, &mut self.site.unsynced).map(|()| false)
            }
            linked => linked.map(|()| true),
        }
    }

    /// Plans a change that keeps an inode of the user's, under this name or another.
    fn reuse(&mut self, change: &Change, source: &Path, seen: &Stat) -> io::Result<()> {
        let is_there = old_of(change).is_some_and(|it| it.is_like(seen));
        let inode = if is_there { Some(*seen) } else { self.rename(change, source, seen)? };
        let Some(inode) = inode else {
            self.problems.entry(change.path.clone()).or_insert(Problem::Conflict);
            return Ok(());
        };
        let has_problem = self.problems.contains_key(&change.path);
        match change.new {
            // A patch with a problem is only there to be set aside.
            _ if has_problem && !self.journal.sets_aside => Ok(()),
            New::File(staged) if self.staging.get(staged).is_some_and(Staging::<F>::is_edited) => {
                self.patch(change, staged)
            }
            _ if has_problem => Ok(()),
            _ => {
                self.describe(&change.path, inode, &change.attributes);
                Ok(())
            }
        }
    }

    /// Returns the inode that gets the new name, or `None` if the source has changed.
    fn rename(&mut self, change: &Change, source: &Path, seen: &Stat) -> io::Result<Option<Stat>> {
        let is_seen = |stat: Option<Stat>| stat.is_some_and(|it| it.is_like(seen));
        let Some((directory, name)) = found(self.site.top.locate(source))? else { return Ok(None) };
        if !is_seen(directory.stat(name)?) {
            return Ok(None);
        }
        let step = self.step(change)?;
        let Some(is_link) = found(self.link((&directory, name), &step))? else { return Ok(None) };
        let new = self.site.area(step.area)?.stat(step.slot_name())?;
        if !is_seen(if is_link { new } else { directory.stat(name)? }) {
            return Ok(None);
        }
        self.journal.linked.extend(is_link.then(|| (seen.identity, source.into())));
        self.sources.insert(change.path.clone(), source.into());
        self.put(change, step).map(|()| new)
    }

    fn patch(&mut self, change: &Change, staged: Staged) -> io::Result<()> {
        let content = self.staging.get(staged).ok_or(Errno::BADF)?;
        let base = content.base.as_ref().ok_or(Errno::BADF)?;
        let before = self.attributes_at(&change.path, &base.stat)?;
        if base.is_saved.is_none() || before.is_none() {
            self.problems.entry(change.path.clone()).or_insert(Problem::Conflict);
        }
        if self.journal.sets_aside {
            let (area, name) = (self.site.area(content.area)?, data_name(staged.0));
            self.site.unsynced.add(&area, name.as_ref())?;
            inode::describe(&self.site.fs, &*area.open(name, Access::Path)?, &change.attributes)?;
        }
        let patch = self.patches.entry(staged).or_insert_with(|| Patch {
            paths: Vec::new(),
            area: content.area,
            data: staged.0,
            old: base.stat,
            ranges: base.ranges.clone().into_iter().collect(),
            kept_len: base.kept_len,
            len: content.len,
            attributes: change.attributes.clone(),
            before: before.unwrap_or_default(),
            is_whole: base.is_saved == Some(true),
        });
        patch.paths.push(change.path.clone());
        Ok(())
    }

    /// Orders the steps, and adds the read-only directories in which they happen.
    fn complete(&mut self) -> io::Result<()> {
        let journal = &mut self.journal;
        journal.patches = std::mem::take(&mut self.patches).into_values().collect();
        let depth = |it: &Move| it.path.components().count();
        journal.moves.sort_by_cached_key(|it| match it.round {
            REMOVE_DIRECTORY => (it.round, usize::MAX - depth(it)),
            _ => (it.round, 0),
        });
        let steps = journal.moves.iter();
        let mut parents: Vec<_> = steps.filter_map(|it| it.path.parent()).collect();
        parents.sort_unstable();
        parents.dedup();
        for path in parents {
            let stat = match self.site.top.stat(path) {
                Err(error) if refusal(&error).is_some() => None,
                stat => stat?,
            };
            if let Some(old) = stat.filter(|it| is_locked(&self.site.fs, it)) {
                let relock = Description { path: path.into(), old, attributes: None };
                self.descriptions.entry(path.into()).or_insert(relock);
            }
        }
        // A patch sets the attributes of its inode. Another mount may have the same identity.
        let version = |it: &Stat| (it.identity, it.is_directory(), it.len, it.modified);
        let patched: HashSet<_> = journal.patches.iter().map(|it| version(&it.old)).collect();
        self.descriptions.retain(|_, it| !patched.contains(&version(&it.old)));
        journal.descriptions = std::mem::take(&mut self.descriptions).into_values().collect();
        self.remember()
    }

    /// The present attributes of an entry, if it is this version.
    fn attributes_at(&self, path: &Path, version: &Stat) -> io::Result<Option<Attributes>> {
        let (fs, mut attributes) = (&self.site.fs, None);
        settle(self.site.top.open(path, Access::Path).and_then(|handle| {
            if fs.stat(&handle)?.is_like(version) {
                attributes = Some(inode::attributes_of(fs, &handle)?);
            }
            Ok(None)
        }))?;
        Ok(attributes)
    }

    /// Records the attributes that the commit changes, and the directories that it removes.
    fn remember(&mut self) -> io::Result<()> {
        let mut before = Vec::new();
        for Description { path, old, attributes } in &self.journal.descriptions {
            let present = self.attributes_at(self.sources.get(path).unwrap_or(path), old)?;
            let mut old = *old;
            let attributes = match attributes {
                None => None,
                // A new directory has no earlier state, and loses its name instead.
                Some(_) if old.is_directory() && present.is_none() => continue,
                Some(new) => {
                    let plain = Attributes {
                        modified: Some(old.modified),
                        ..Attributes::with_mode(old.mode)
                    };
                    old.modified = new.modified.unwrap_or(old.modified);
                    present.or(Some(plain))
                }
            };
            before.push(Description { path: path.clone(), old, attributes });
        }
        for step in self.journal.moves.iter().filter(|it| it.removes_directory()) {
            let Some(old) = step.old else { continue };
            let attributes = self.attributes_at(&step.path, &old)?;
            let old = Stat { mode: attributes.as_ref().map_or(old.mode, |it| it.mode), ..old };
            before.extend(attributes.is_some().then(|| Description {
                path: step.path.clone(),
                old,
                attributes,
            }));
        }
        before.sort_by(|a, b| a.path.cmp(&b.path));
        self.journal.before = before;
        Ok(())
    }
}
