//! Batches syncs.

use crate::fs::{Access, Fs, Identity, Kind};
use crate::tree::{refusal, Tree};
use std::collections::btree_map::{BTreeMap, Entry};
use std::io::Result;
use std::sync::Arc;

/// If more inodes have changed, one sync of their file system is faster than one for each.
const HANDLES_MAX: usize = 32;

type Volume = (u64, u64);

/// The inodes that have changed since the last sync.
///
/// Linux reports a failure to write only through descriptors that were open at the time, and to
/// the first that asks afterwards. So each inode, or else its file system, stays open from before
/// its change until its sync.
pub(crate) struct Unsynced<F: Fs> {
    fs: F,
    volumes: BTreeMap<Volume, Arc<F::Handle>>,
    handles: BTreeMap<(Volume, Identity), Arc<F::Handle>>,
    is_everything: bool,
}

impl<F: Fs> Unsynced<F> {
    pub(crate) fn new(fs: &F) -> Self {
        let (volumes, handles) = Default::default();
        Self { fs: fs.clone(), volumes, handles, is_everything: false }
    }

    /// Includes the file system of this directory when everything is synced.
    pub(crate) fn watch(&mut self, directory: &Tree<F>) -> Result<()> {
        let volume = self.fs.volume(&directory.handle)?;
        if let Entry::Vacant(entry) = self.volumes.entry(volume) {
            match directory.open("", Access::Read) {
                Err(error) if refusal(&error).is_some() => {}
                opened => _ = entry.insert(opened?),
            }
        }
        Ok(())
    }

    pub(crate) fn add_everything(&mut self) {
        self.is_everything = true;
        self.handles.clear();
    }

    /// Adds a file that is open for reading or writing, on a file system that is watched.
    pub(crate) fn add_open(&mut self, handle: &Arc<F::Handle>) -> Result<()> {
        if !self.is_everything {
            let key = (self.fs.volume(handle)?, self.fs.stat(handle)?.identity);
            self.handles.entry(key).or_insert_with(|| handle.clone());
            if self.handles.len() > HANDLES_MAX {
                self.add_everything();
            }
        }
        Ok(())
    }

    /// Adds an entry of `directory`, or that itself if `name` is empty.
    pub(crate) fn add(&mut self, directory: &Tree<F>, name: &std::ffi::OsStr) -> Result<()> {
        self.watch(directory)?;
        if self.is_everything {
            return Ok(());
        }
        let kind = directory.stat(name)?.map(|it| it.kind);
        if matches!(kind, Some(Kind::File | Kind::Directory)) {
            match directory.open(name, Access::Read) {
                Err(error) if refusal(&error).is_some() => {}
                opened => return self.add_open(&opened?),
            }
        }
        self.add_everything();
        Ok(())
    }

    pub(crate) fn add_directory(&mut self, directory: &Tree<F>) -> Result<()> {
        self.add(directory, "".as_ref())
    }

    /// After an error, the data that was to be synced must be written again.
    pub(crate) fn sync(&mut self) -> Result<()> {
        match self.is_everything {
            true => self.volumes.values().try_for_each(|it| self.fs.sync_volume(it))?,
            false => self.handles.values().try_for_each(|it| self.fs.sync(it))?,
        }
        self.forget();
        Ok(())
    }

    /// Syncs everything. The first sync of each file system may report the error that has ended an
    /// earlier attempt, whose data is not trusted anyway.
    pub(crate) fn sync_after_failure(&mut self) -> Result<()> {
        self.add_everything();
        let sync = |volume: &Arc<F::Handle>| self.fs.sync_volume(volume);
        self.volumes.values().try_for_each(|it| sync(it).or_else(|_| sync(it)))?;
        self.forget();
        Ok(())
    }

    pub(crate) fn forget(&mut self) {
        self.handles.clear();
        self.is_everything = false;
    }
}
