//! Empties the areas of a transaction whose changes are durable.

use crate::change::Outcome;
use crate::commit::Commit;
use crate::entry::{Part, Version, FILES, PARTS};
use crate::error::{Context, Result};
use crate::fs::{Bug, Fs, Stat};
use crate::inode;
use crate::journal::{closed_log_name, copy_name, data_name, log_name, Move};
use crate::names::{self, CONFLICTS, STAGING_PREFIX};
use crate::room::Room;
use crate::tree::{found, is_any, refusal, rename_new, Tree};
use crate::unsynced::Unsynced;
use rustix::io::Errno;
use std::collections::{HashMap, HashSet};
use std::ffi::{OsStr, OsString};
use std::io;
use std::path::{Path, PathBuf};

/// What must leave the areas before they are deleted.
pub(crate) struct Remains<F: Fs> {
    /// All that is not known to be the transaction's own, or to have another name.
    pub(crate) previous: Vec<Version<F>>,
    /// The new versions that were not applied.
    unplaced: Vec<Version<F>>,
}

impl<F: Fs> Commit<F> {
    fn version(&self, area: usize, name: String, path: &Path) -> io::Result<Option<Version<F>>> {
        let Some(area) = found(self.site.area(area))? else { return Ok(None) };
        let stat = area.stat(&name)?;
        Ok(stat.map(|stat| Version {
            path: path.into(),
            place: (area, name.into()),
            stat,
            part: None,
        }))
    }

    /// Adds the old and the unapplied new versions of the files that were to be patched.
    fn add_patched(&self, remains: &mut Remains<F>) -> io::Result<()> {
        let Self { site, journal, progress, .. } = self;
        for (index, patch) in journal.patches.iter().enumerate() {
            let path = &patch.paths[0];
            if journal.sets_aside && !self.goes_back && progress.problems.contains_key(path) {
                remains.unplaced.extend(self.version(patch.area, data_name(patch.data), path)?);
            }
            if !patch.is_kept() {
                continue;
            }
            remains.previous.extend(self.version(patch.area, copy_name(patch.data), path)?);
            let Some(logs) = site.logs()? else { continue };
            for name in [log_name(patch.data), closed_log_name(patch.data)] {
                let Some(stat) = logs.stat(&name)? else { continue };
                let part = (!patch.is_whole).then(|| Part {
                    top: site.path.clone(),
                    path: path.clone(),
                    name: name.clone(),
                    ranges: patch.ranges.clone(),
                    kept_len: patch.kept_len,
                    after: progress.patched.get(index).copied().flatten(),
                });
                let place = (logs.clone(), name.into());
                remains.previous.push(Version { path: path.clone(), place, stat, part });
            }
        }
        Ok(())
    }

    /// Whether the slot has what the transaction has put there, unchanged.
    fn is_own(&self, step: &Move, Version { place, stat, .. }: &Version<F>) -> io::Result<bool> {
        let is_empty = || Ok(self.site.fs.list(&place.0.directory(&place.1)?.handle)?.is_empty());
        match step.new.is_some_and(|new| stat.is_like(&new)) {
            true if stat.is_directory() => is_empty(),
            is_new => Ok(is_new),
        }
    }

    pub(crate) fn remains(&self) -> io::Result<Remains<F>> {
        let (problems, fs) = (&self.progress.problems, &self.site.fs);
        let mut placed = self.journal.placed(problems);
        if self.goes_back {
            let sources: HashMap<_, _> =
                self.journal.linked.iter().map(|it| (it.0, &*it.1)).collect();
            let source = |it: &Move| {
                let identity = it.new?.identity;
                Some(((it.area, identity), *sources.get(&identity)?))
            };
            placed = self.journal.moves.iter().filter_map(source).collect();
        }
        let has_name = |area: usize, stat: &Stat| {
            let present = placed.get(&(area, stat.identity)).map(|it| self.site.top.stat(it));
            matches!(present, Some(Ok(Some(it))) if it.identity == stat.identity)
        };
        let files = self.journal.descriptions.iter().filter(|it| !it.old.is_directory());
        let described: HashSet<_> = files.map(|it| it.old.identity).collect();
        let mut remains = Remains { previous: Vec::new(), unplaced: Vec::new() };
        self.add_patched(&mut remains)?;
        let Remains { mut previous, mut unplaced } = remains;
        let sets_aside = self.journal.sets_aside && !self.goes_back;
        for step in self.journal.moves.iter().chain(self.covers()) {
            if let Some(it) = self.version(step.area, step.slot_name(), &step.path)? {
                let is_raced = !step.old.is_some_and(|old| it.stat.is_like(&old));
                let is_wanted = sets_aside && problems.contains_key(&step.path);
                // Attributes may have been set through another name of the new inode.
                let is_new = step.new.is_some_and(|new| new.identity == it.stat.identity);
                let is_shared = || {
                    has_name(step.area, &it.stat)
                        || is_wanted && described.contains(&it.stat.identity)
                };
                if self.is_own(step, &it)? || is_new && !it.stat.is_directory() && is_shared() {
                    unplaced.extend((is_wanted && !it.stat.is_directory()).then_some(it));
                } else if !(has_name(step.area, &it.stat)
                    || is_raced && fs.has_bug(Bug::IgnoreRace))
                {
                    previous.push(it);
                }
            }
            previous.extend(self.version(step.area, step.spare_name(), &step.path)?);
        }
        if fs.has_bug(Bug::ForgetWithheld) {
            previous.clear();
        }
        Ok(Remains { previous, unplaced })
    }

    pub(crate) fn finish(&mut self, outcome: &mut Outcome) -> Result<()> {
        let (top, id) = (self.site.path.clone(), self.site.entry.id.clone());
        let Remains { previous, unplaced } =
            self.remains().context("examine the update of", &top)?;
        outcome.kept = (!previous.is_empty()).then(|| id.clone());
        if self.goes_back {
            outcome.replaced = previous.iter().map(|it| it.path.clone()).collect();
        }
        if !unplaced.is_empty() {
            let conflicts = top.join(CONFLICTS);
            let (path, aside) = self.make_aside().context("write to", &conflicts)?;
            move_out(&unplaced, &aside).context("write to", &conflicts)?;
            outcome.aside = Some(path);
        }
        let keep = || {
            let directory = &self.site.entry.directory;
            if !previous.is_empty() {
                if self.goes_back {
                    self.site.entry.hold_undone()?;
                }
                let files = directory.make(FILES)?;
                directory.sync()?;
                let (parts, whole): (Vec<_>, _) =
                    previous.into_iter().partition(|it| it.part.is_some());
                move_out(&whole, &files)?;
                if !parts.is_empty() {
                    self.keep_parts(parts.into_iter().filter_map(|it| it.part).collect())?;
                }
            }
            Ok(())
        };
        keep().context("keep the previous versions from", &top)?;
        let is_kept = self.site.close().context("delete the staged files in", &top)?;
        outcome.kept = is_kept.then_some(id);
        Ok(())
    }

    /// Leaves only the versions that are not whole in the undo log, and records them.
    fn keep_parts(&self, parts: Vec<Part>) -> io::Result<()> {
        let logs = self.site.logs()?.ok_or(Errno::NOENT)?;
        let kept: HashSet<_> = parts.iter().map(|it| OsStr::new(&it.name)).collect();
        for name in logs.fs.list(&logs.handle)?.iter().filter(|it| !kept.contains(it.as_os_str())) {
            logs.remove_own(name)?;
        }
        self.site.entry.write(PARTS, &parts)
    }

    fn make_aside(&self) -> io::Result<(PathBuf, Tree<F>)> {
        let mut unsynced = Unsynced::new(&self.site.fs);
        let conflicts = self.site.unlocked("".as_ref(), |top| {
            unsynced.add_directory(top)?;
            top.make(CONFLICTS)
        })?;
        unsynced.add_directory(&conflicts)?;
        let mut number = 1_u64;
        loop {
            let name = number.to_string();
            match self.site.fs.make_directory(conflicts.entry(&name)) {
                Err(error) if is_any(&error, &[Errno::EXIST]) => number += 1,
                made => {
                    made.and_then(|()| unsynced.sync())?;
                    return Ok((Path::new(CONFLICTS).join(&name), conflicts.directory(name)?));
                }
            }
        }
    }
}

/// The name itself, and then alternatives for when it is taken.
fn spellings(name: &OsStr) -> impl Iterator<Item = OsString> + '_ {
    let stem = &name.as_encoded_bytes()[..name.len().min(230)];
    let numbered = move |number: u32| [stem, format!(".~{number}~").as_bytes()].concat();
    let others = (1..1000).map(move |it| names::as_path(&numbered(it)).as_os_str().to_owned());
    std::iter::once(name.to_owned()).chain(others)
}

fn make_parent<F: Fs>(
    root: &Tree<F>,
    path: &Path,
    unsynced: &mut Unsynced<F>,
) -> io::Result<Tree<F>> {
    let mut directory = root.clone();
    for name in path.parent().into_iter().flatten() {
        unsynced.add_directory(&directory)?;
        let made = spellings(name).find_map(|it| found(directory.make(it)).transpose());
        directory = made.ok_or(Errno::EXIST)??;
    }
    unsynced.add_directory(&directory)?;
    Ok(directory)
}

/// Renames an entry to `path` below `root`, or beside it. If an equal one is there from an earlier
/// attempt, the entry stays.
fn place<F: Fs>(
    (from, name): (&Tree<F>, &OsStr),
    (root, path): (&Tree<F>, &Path),
    unsynced: &mut Unsynced<F>,
) -> io::Result<()> {
    let parent = make_parent(root, path, unsynced)?;
    unsynced.add_directory(from)?;
    for spelling in spellings(path.file_name().ok_or(Errno::INVAL)?) {
        let (from, to) = (from.entry(name), parent.entry(&spelling));
        match rename_new(&root.fs, from, to) {
            Err(error) if is_any(&error, &[Errno::EXIST]) => {
                if inode::are_equal(&root.fs, from, to)? {
                    return Ok(());
                }
            }
            renamed => return renamed,
        }
    }
    Err(Errno::EXIST.into())
}

/// Makes each version durable below `root`. Those that had to be copied also stay where they are.
fn move_out<F: Fs>(versions: &[Version<F>], root: &Tree<F>) -> io::Result<()> {
    let (mut unsynced, mut foreign) = (Unsynced::new(&root.fs), Vec::new());
    versions.iter().try_for_each(|it| make_parent(root, &it.path, &mut unsynced).map(drop))?;
    unsynced.sync()?;
    for it in versions {
        match place((&it.place.0, it.place.1.as_os_str()), (root, &it.path), &mut unsynced) {
            Err(error) if is_any(&error, &[Errno::XDEV]) => foreign.push(it),
            placed => placed?,
        }
    }
    unsynced.sync()?;
    if foreign.is_empty() {
        return Ok(());
    }
    // A copy gets its name only after its sync has succeeded. What an earlier attempt has left here
    // is not trusted, and a failed attempt must not leave the disk full.
    root.remove_own(STAGING_PREFIX)?;
    let copied = copy_out(&foreign, root, &mut unsynced);
    copied.and(root.remove_own(STAGING_PREFIX))
}

fn copy_out<F: Fs>(
    versions: &[&Version<F>],
    root: &Tree<F>,
    unsynced: &mut Unsynced<F>,
) -> io::Result<()> {
    let temporary = root.make(STAGING_PREFIX)?;
    unsynced.add_directory(root)?;
    let inodes: HashMap<_, _> = versions.iter().map(|it| (it.inode(), it.stat)).collect();
    let mut room = Room::new(&root.fs);
    inodes.values().try_for_each(|it| room.take(&root.handle, it.space.min(it.len)))?;
    let mut firsts = HashMap::new();
    for version @ Version { place: (area, name), .. } in versions {
        let first = *firsts.entry(version.inode()).or_insert(name);
        if first != name {
            match root.fs.link(temporary.entry(first), temporary.entry(name)) {
                Err(error) if refusal(&error).is_some() => {}
                Err(error) => return Err(error),
                Ok(()) => continue,
            }
        }
        // Names in different areas differ too.
        for (path, _) in area.walk(name, true)? {
            let ((from, name), (to, _)) = (area.locate(&path)?, temporary.locate(&path)?);
            inode::copy(from.entry(name), (&to, name), unsynced)?;
        }
    }
    let sync = |unsynced: &mut Unsynced<F>| match root.fs.has_bug(Bug::UnsyncedKeep) {
        true => Ok(()),
        false => unsynced.sync(),
    };
    sync(unsynced)?;
    for Version { place: (area, name), path, stat, .. } in versions {
        // A program that still has the file open may have written to it meanwhile.
        if !area.stat(name)?.is_some_and(|it| it.is_like(stat)) {
            return Err(io::Error::other("another program is still writing to one of them"));
        }
        place((&temporary, name.as_os_str()), (root, path), unsynced)?;
    }
    sync(unsynced)
}
