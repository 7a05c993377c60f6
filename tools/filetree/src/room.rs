//! Checks for free space before it is taken, so that an attempt that cannot succeed does not fill
//! the disk under other programs. The estimates are lower bounds, and a commit can still go back.

use crate::fs::{Bug, Fs};
use std::collections::hash_map::{Entry, HashMap};
use std::io::{Error, ErrorKind, Result};

pub(crate) struct Room<F: Fs> {
    fs: F,
    /// By device, the bytes that are free and those that are spoken for.
    devices: HashMap<u64, (u64, u64)>,
    /// By device, whether an overwrite needs new blocks.
    copying: HashMap<u64, bool>,
}

impl<F: Fs> Room<F> {
    pub(crate) fn new(fs: &F) -> Self {
        Self { fs: fs.clone(), devices: HashMap::new(), copying: HashMap::new() }
    }

    fn of(&mut self, handle: &F::Handle) -> Result<&mut (u64, u64)> {
        Ok(match self.devices.entry(self.fs.volume(handle)?.1) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(new) => {
                let free = self.fs.room(handle).filter(|_| !self.fs.has_bug(Bug::ForwardOnly));
                new.insert((free.unwrap_or(u64::MAX), 0))
            }
        })
    }

    /// Counts bytes that will be written to the file system of `handle`.
    pub(crate) fn take(&mut self, handle: &F::Handle, bytes: u64) -> Result<()> {
        let (free, taken) = self.of(handle)?;
        *taken = taken.saturating_add(bytes);
        if taken <= free {
            return Ok(());
        }
        let (taken, free) = (taken.div_ceil(1024), *free / 1024);
        let why = format!("No space left on device for {taken} KiB or more; {free} KiB are free");
        Err(Error::new(ErrorKind::StorageFull, why))
    }

    /// Counts bytes that will be overwritten. If that needs new blocks, so does undoing it.
    pub(crate) fn overwrite(&mut self, handle: &F::Handle, bytes: u64) -> Result<()> {
        let device = self.copying.entry(self.fs.volume(handle)?.1);
        match *device.or_insert_with(|| self.fs.copies_on_write(handle)) {
            true => self.take(handle, bytes.saturating_mul(2)),
            false => Ok(()),
        }
    }

    /// Counts bytes that can be done without. These get at most half of what is left.
    pub(crate) fn spare(&mut self, handle: &F::Handle, bytes: u64) -> Result<bool> {
        let (free, taken) = self.of(handle)?;
        let fits = taken.saturating_add(bytes) <= *free / 2;
        *taken += if fits { bytes } else { 0 };
        Ok(fits)
    }
}
