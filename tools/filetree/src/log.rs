//! The undo log: the old versions of the files that are edited in place, in the store.
//!
//! Each is a file with the old length and attributes. It has all old bytes if that is cheap, and
//! otherwise only those that the edit overwrites or cuts off.

use crate::entry::OLD;
use crate::fs::{Access, Fs, Rename};
use crate::inode;
use crate::journal::{closed_log_name, data_name, log_name};
use crate::room::Room;
use crate::site::Site;
use crate::staging::{open_seen, Base, Content, Staging};
use crate::transaction::Options;
use crate::tree::{found, Tree};
use crate::Staged;
use std::io::Result;
use std::ops::Range;
use std::sync::Arc;

impl<F: Fs> Site<F> {
    pub(crate) fn logs(&self) -> Result<Option<Tree<F>>> {
        found(self.entry.directory.directory(OLD))
    }

    pub(crate) fn open_log(&self, name: &str) -> Result<Option<Arc<F::Handle>>> {
        let Some(logs) = self.logs()? else { return Ok(None) };
        found(inode::open_unlocked(&self.fs, logs.entry(name), Access::Read))
    }

    /// Keeps an old version, but rules out that it is written back.
    pub(crate) fn close_log(&mut self, data: usize) -> Result<()> {
        let Some(logs) = self.logs()? else { return Ok(()) };
        self.unsynced.add_directory(&logs)?;
        let (from, to) = (log_name(data), closed_log_name(data));
        found(self.fs.rename(logs.entry(&from), logs.entry(&to), Rename::Replace)).map(drop)
    }

    /// For a file that is its old version, so that the log is only a copy.
    pub(crate) fn remove_own_log(&mut self, data: usize) -> Result<()> {
        let Some(logs) = self.logs()? else { return Ok(()) };
        self.unsynced.add_directory(&logs)?;
        logs.remove_own(log_name(data))
    }
}

impl Base {
    /// The old bytes that do not stay.
    fn lost(&self) -> impl Iterator<Item = Range<u64>> + '_ {
        self.ranges.iter().map(|it| *it.0..*it.1).chain(Some(self.kept_len..self.stat.len))
    }

    fn lost_len(&self) -> u64 {
        self.lost().map(|it| it.end - it.start).sum()
    }
}

impl<F: Fs> Staging<F> {
    /// Counts what a commit would need, after these further writes.
    pub(crate) fn check_room(
        &self,
        site: &Site<F>,
        writes: impl Iterator<Item = (Staged, Range<u64>)>,
    ) -> Result<Room<F>> {
        let (mut room, store) = (Room::new(&site.fs), &site.entry.directory.handle);
        for (staged, range) in writes {
            let Some(content) = self.get(staged) else { continue };
            let (area, start) = (site.area(content.area)?, range.start.max(content.blank));
            room.take(&area.handle, range.end.saturating_sub(start))?;
            if let Some(Base { stat, is_saved, .. }) = &content.base {
                room.take(&area.handle, range.end.saturating_sub(start.max(stat.len)))?;
                let lost = range.end.min(stat.len).saturating_sub(start);
                room.overwrite(&area.handle, lost)?;
                let is_dense = stat.space >= stat.len;
                room.take(store, if is_saved.is_none() && is_dense { lost } else { 0 })?;
            }
        }
        for (number, content) in self.edited() {
            let (Some(base), area) = (&content.base, site.area(content.area)?) else { continue };
            let staged = area.stat(data_name(number))?.map_or(0, |it| it.space);
            room.take(&area.handle, content.len.saturating_sub(base.stat.len).min(staged))?;
            let overwritten: u64 = base.ranges.iter().map(|it| it.1 - it.0).sum();
            room.overwrite(&area.handle, overwritten.min(staged))?;
            if base.is_saved.is_none() {
                room.take(store, base.lost_len().min(base.stat.space))?;
            }
        }
        Ok(room)
    }

    /// Writes the undo log. Unless this `is_last`, the edits can still grow, so it takes only whole
    /// files. One that has changed is a conflict later.
    pub(crate) fn save_old(
        &mut self,
        site: &mut Site<F>,
        options: &Options,
        is_last: bool,
    ) -> Result<()> {
        let mut room = self.check_room(site, std::iter::empty())?;
        for number in Vec::from_iter(self.edited().map(|it| it.0)) {
            let Some(Content { path, base: Some(base), .. }) = self.get_mut(Staged(number)) else {
                continue;
            };
            let (lost, stat) = (base.lost_len(), base.stat);
            let must_be_whole = options.keeps_whole && lost > 0;
            let is_cheap = stat.len < options.append_min || lost >= stat.len.div_ceil(2);
            if base.is_saved.is_some() || !(is_last || must_be_whole || is_cheap) {
                continue;
            }
            let Some(old) = open_seen(site, path, &stat)? else { continue };
            site.unsynced.add_directory(&site.entry.directory.clone())?;
            let logs = site.entry.directory.make(OLD)?;
            site.remove_own_log(number)?;
            let log = logs.open(log_name(number), Access::Create)?;
            site.unsynced.add_open(&log)?;
            let (fs, rest) = (&site.fs, stat.space.saturating_sub(lost));
            let mut is_whole = (lost > 0 || is_cheap) && fs.reflink(&old, &log);
            if !is_whole {
                is_whole = match must_be_whole {
                    true => room.take(&log, rest).map(|()| true)?,
                    false => lost == stat.len || is_cheap && room.spare(&log, rest)?,
                };
                if !is_whole && !is_last {
                    continue;
                }
                fs.set_len(&log, stat.len)?;
                let mut copy = |range| inode::copy_range(fs, &old, &log, range);
                if is_whole { copy(0..stat.len) } else { base.lost().try_for_each(&mut copy) }?;
            }
            inode::describe_copy(fs, &old, &log)?;
            base.is_saved = fs.stat(&old)?.is_unchanged(&stat).then_some(is_whole);
        }
        Ok(())
    }
}
