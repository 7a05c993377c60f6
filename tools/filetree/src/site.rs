//! The places that a transaction uses: the top, its entry in the store, and its areas.
//!
//! An area is a hidden directory in which new versions are staged, and to which old ones are moved.
//! A rename cannot cross mounts, so each mount needs its own.

use crate::codec::record;
use crate::entry::{damaged, Entry, AREAS};
use crate::fs::{Bug, Fs, Identity, Kind, Stat};
use crate::journal::is_name_in_area;
use crate::names::{self, STAGING_PREFIX};
use crate::tree::{found, is_any, is_locked, refusal, Tree, UNLOCKED};
use crate::unsynced::Unsynced;
use rustix::io::Errno;
use std::collections::{HashMap, HashSet};
use std::io::Result;
use std::path::{Path, PathBuf};

/// The record of a directory that is unlocked for a moment: its path, identity and mode.
const RELOCK: &str = "relock";

/// Where an area is. This is recorded before the area is created.
#[derive(Clone)]
pub(crate) struct Place {
    /// The path below the top and the identity of its parent. `None` is the entry in the store,
    /// which serves for files in directories to which the user cannot write.
    parent: Option<(PathBuf, Identity)>,
    name: String,
}

record!(Place { parent, name });

pub(crate) struct Site<F: Fs> {
    pub(crate) fs: F,
    pub(crate) top: Tree<F>,
    pub(crate) path: PathBuf,
    pub(crate) entry: Entry<F>,
    places: Vec<Place>,
    /// For each place. An area is missing only after a crash, or if the user has deleted it.
    areas: Vec<Option<Tree<F>>>,
    by_volume: HashMap<(u64, u64), usize>,
    by_parent: HashMap<PathBuf, usize>,
    pub(crate) unsynced: Unsynced<F>,
    /// The inodes that may lose a name although they are open for writing.
    pub(crate) unguarded: HashSet<Identity>,
}

impl<F: Fs> Site<F> {
    pub(crate) fn new(top: Tree<F>, path: &Path, entry: Entry<F>) -> Self {
        let (fs, unsynced) = (top.fs.clone(), Unsynced::new(&top.fs));
        let (places, areas, by_volume, by_parent, unguarded) = Default::default();
        let path = path.into();
        Self { fs, top, path, entry, places, areas, by_volume, by_parent, unsynced, unguarded }
    }

    /// Whether taking its name from this inode could cut off a program that writes to it.
    pub(crate) fn guards(&self, stat: &Stat) -> bool {
        stat.kind == Kind::File
            && !self.unguarded.contains(&stat.identity)
            && !self.fs.has_bug(Bug::IgnoreOpenFiles)
    }

    /// Makes all durable that a failed or interrupted attempt has done, which counts as done.
    pub(crate) fn sync_all(&mut self) -> Result<()> {
        self.unsynced.watch(&self.entry.directory)?;
        self.unsynced.sync_after_failure()
    }

    /// Opens the areas of an interrupted transaction. Returns false if one is neither there nor
    /// known to be gone, as when its file system is not mounted.
    pub(crate) fn reopen(&mut self) -> Result<bool> {
        self.relock()?;
        self.places = self.entry.read(AREAS)?.unwrap_or_default();
        for place in self.places.clone() {
            let name = place.name.as_bytes();
            if !names::is_plain(name) || name.contains(&b'/') || !names::is_staging(name) {
                return Err(damaged(AREAS));
            }
            let Some(parent) = found(self.parent_of(&place))? else { return Ok(false) };
            let area = match found(parent.directory(&place.name)) {
                Err(error) if is_any(&error, &[Errno::ACCESS]) => {
                    self.in_parent(&place, |it| found(it.directory(&place.name)))?
                }
                opened => opened?,
            };
            let parent = parent.own_stat()?;
            let is_known = match &area {
                // In a shared directory, anybody could have created this name.
                Some(area) => [self.fs.uid(), parent.uid].contains(&area.own_stat()?.uid),
                None => place.parent.as_ref().is_none_or(|it| it.1 == parent.identity),
            };
            if !is_known {
                return Ok(false);
            }
            area.iter().try_for_each(|it| self.unsynced.watch(it))?;
            self.areas.push(area);
        }
        Ok(true)
    }

    /// Replaces missing areas by empty ones, in which each step then finds its data gone.
    pub(crate) fn recreate(&mut self) -> Result<()> {
        for index in 0..self.areas.len() {
            if self.areas[index].is_none() {
                self.areas[index] = Some(self.make(&self.places[index].clone())?);
            }
        }
        Ok(())
    }

    /// Marks the entry as unfinished, even if the transaction needs no area.
    pub(crate) fn record_areas(&self) -> Result<()> {
        match self.places.is_empty() {
            true => self.entry.write(AREAS, &self.places),
            false => Ok(()),
        }
    }

    pub(crate) fn area_count(&self) -> usize {
        self.areas.len()
    }

    pub(crate) fn area(&self, index: usize) -> Result<Tree<F>> {
        self.areas.get(index).cloned().flatten().ok_or(Errno::NOENT.into())
    }

    pub(crate) fn is_in_store(&self, index: usize) -> bool {
        self.places[index].parent.is_none()
    }

    /// The nearest directory above `path` that exists.
    pub(crate) fn existing_parent<'a>(&self, path: &'a Path) -> Result<(&'a Path, Tree<F>)> {
        for parent in path.ancestors().skip(1) {
            if let Some(directory) = found(self.top.directory(parent))? {
                return Ok((parent, directory));
            }
        }
        Err(Errno::INVAL.into())
    }

    /// The area for the entry at `path`, which is created if necessary.
    pub(crate) fn area_for(&mut self, path: &Path) -> Result<usize> {
        let key = path.parent().unwrap_or(path);
        if let Some(index) = self.by_parent.get(key) {
            return Ok(*index);
        }
        let (parent, directory) = self.existing_parent(path)?;
        let volume = self.fs.volume(&directory.handle)?;
        let index = match self.by_volume.get(&volume) {
            Some(index) => *index,
            None => self.add_on(volume, parent)?,
        };
        self.by_parent.insert(key.into(), index);
        Ok(index)
    }

    /// Takes the highest directory that will do, because the transaction cannot remove that.
    fn add_on(&mut self, volume: (u64, u64), lowest: &Path) -> Result<usize> {
        for path in lowest.ancestors().collect::<Vec<_>>().into_iter().rev() {
            let directory = self.top.directory(path)?;
            if self.fs.volume(&directory.handle)? != volume {
                continue;
            }
            match self.add(Some((path.into(), directory.own_stat()?.identity))) {
                Err(error) if refusal(&error).is_some() || is_any(&error, &[Errno::ROFS]) => {}
                added => return added.inspect(|it| _ = self.by_volume.insert(volume, *it)),
            }
        }
        self.places.iter().position(|it| it.parent.is_none()).map_or_else(|| self.add(None), Ok)
    }

    fn add(&mut self, parent: Option<(PathBuf, Identity)>) -> Result<usize> {
        // Other users and other machines may have transactions in the same directory.
        let unique = self.entry.directory.own_stat()?.identity.number;
        let (id, nanoseconds, index) = (&self.entry.id, self.fs.now().1, self.places.len());
        let name = format!("{STAGING_PREFIX}{id}-{unique:x}-{nanoseconds:x}-{index}");
        let place = Place { parent, name };
        self.entry.write(AREAS, &[&self.places[..], std::slice::from_ref(&place)].concat())?;
        let made = self.make(&place);
        match &made {
            Err(it) if refusal(it).is_some() || is_any(it, &[Errno::ROFS, Errno::EXIST]) => {
                self.entry.write(AREAS, &self.places)?;
            }
            _ => {
                self.places.push(place);
                self.areas.push(made.as_ref().ok().cloned());
            }
        }
        made.map(|_| index)
    }

    fn make(&mut self, place: &Place) -> Result<Tree<F>> {
        let area = self.in_parent(place, |parent| {
            parent.fs.make_directory(parent.entry(&place.name))?;
            parent.directory(&place.name)
        })?;
        self.unsynced.add_directory(&area)?;
        self.unsynced.add_directory(&self.parent_of(place)?)?;
        Ok(area)
    }

    fn parent_of(&self, place: &Place) -> Result<Tree<F>> {
        match &place.parent {
            Some((path, _)) => self.top.directory(path),
            None => Ok(self.entry.directory.clone()),
        }
    }

    /// Creates or removes an area without leaving a trace in the mode and time of its parent.
    fn in_parent<T>(&self, place: &Place, work: impl FnOnce(&Tree<F>) -> Result<T>) -> Result<T> {
        let Some((path, _)) = &place.parent else { return work(&self.entry.directory) };
        self.unlocked(path, |parent| {
            let modified = parent.own_stat()?.modified;
            let value = work(parent)?;
            match self.fs.set_times(&parent.handle, [None, Some(modified)]) {
                Err(error) if refusal(&error).is_none() => Err(error),
                _ => Ok(value),
            }
        })
    }

    /// Works in a directory that may be read-only.
    pub(crate) fn unlocked<T>(
        &self,
        path: &Path,
        work: impl FnOnce(&Tree<F>) -> Result<T>,
    ) -> Result<T> {
        let directory = self.top.directory(path)?;
        let stat = directory.own_stat()?;
        if !is_locked(&self.fs, &stat) {
            return work(&directory);
        }
        self.entry.write(RELOCK, &(path.to_owned(), (stat.identity, stat.mode)))?;
        let unlocked = self.fs.set_mode(&directory.handle, stat.mode | UNLOCKED);
        let value = unlocked.and_then(|()| work(&directory));
        self.relock().and(value)
    }

    fn relock(&self) -> Result<()> {
        let record: Option<(PathBuf, (Identity, u32))> = self.entry.read(RELOCK)?;
        let Some((path, (identity, mode))) = record else { return Ok(()) };
        if let Some(directory) = found(self.top.directory(path))? {
            let (stat, mut unsynced) = (directory.own_stat()?, Unsynced::new(&self.fs));
            unsynced.add_directory(&directory)?;
            if (stat.identity, stat.mode) == (identity, mode | UNLOCKED) {
                self.fs.set_mode(&directory.handle, mode)?;
            }
            unsynced.sync()?;
        }
        self.entry.directory.remove_own(RELOCK)?;
        self.entry.directory.sync()
    }

    /// Deletes the areas with all that is in them, and ends the transaction. Returns whether the
    /// store keeps anything of it.
    pub(crate) fn close(&mut self) -> Result<bool> {
        self.relock()?;
        // NFS cannot remove a directory while a file in it is open.
        self.unsynced = Unsynced::new(&self.fs);
        for place in self.places.clone() {
            let mut unsynced = Unsynced::new(&self.fs);
            self.in_parent(&place, |parent| {
                let area = found(parent.directory(&place.name))?;
                area.iter().try_for_each(|it| unsynced.watch(it))?;
                unsynced.add_directory(parent)?;
                area.map_or(Ok(()), |area| remove_area(parent, &place.name, &area))
            })?;
            unsynced.sync()?;
        }
        self.entry.close()
    }

    pub(crate) fn close_and_take(mut self) -> Result<Entry<F>> {
        self.close().map(|_| self.entry)
    }
}

/// Whoever may write to `parent` can rename another directory to the area's name, even one whose
/// files only this user can delete. So a directory with any other names than an area's stays.
fn remove_area<F: Fs>(parent: &Tree<F>, name: &str, area: &Tree<F>) -> Result<()> {
    let (fs, stat) = (&area.fs, area.own_stat()?);
    if is_locked(fs, &stat) {
        fs.set_mode(&area.handle, stat.mode | UNLOCKED)?;
    }
    let entries = fs.list(&area.handle)?;
    if !entries.iter().all(|it| is_name_in_area(it.as_encoded_bytes())) {
        return Ok(());
    }
    entries.iter().try_for_each(|it| area.remove_own(it))?;
    found(fs.remove_directory(parent.entry(name))).map(drop)
}
