//! The content of new versions, while it is assembled.
//!
//! Functions that return an `Option` return `None` if a file of the user's is not as it was seen.

use crate::change::Staged;
use crate::fs::{Access, Fs, Kind, Stat};
use crate::inode;
use crate::journal::{data_name, PROBE};
use crate::room::Room;
use crate::site::Site;
use crate::tree::{found, refusal};
use rustix::io::Errno;
use std::collections::{BTreeMap, HashMap};
use std::io::Result;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

pub(crate) struct Content {
    pub(crate) path: PathBuf,
    pub(crate) area: usize,
    pub(crate) len: u64,
    /// From here on, the staged file has only zeros.
    pub(crate) blank: u64,
    pub(crate) base: Option<Base>,
}

/// The file at the content's path, which has the bytes below `kept_len` that are not in `ranges`.
pub(crate) struct Base {
    pub(crate) stat: Stat,
    pub(crate) kept_len: u64,
    /// From start to end. They neither overlap nor touch.
    pub(crate) ranges: BTreeMap<u64, u64>,
    /// Whether the staged file has those bytes too.
    is_complete: bool,
    /// Once the undo log has the old version, whether it has all of it.
    pub(crate) is_saved: Option<bool>,
}

impl Base {
    fn new(stat: Stat, is_complete: bool) -> Self {
        Self { stat, kept_len: stat.len, ranges: BTreeMap::new(), is_complete, is_saved: None }
    }

    fn add(&mut self, Range { mut start, end }: Range<u64>) {
        let mut end = end.min(self.kept_len);
        if start >= end {
            return;
        }
        while let Some((&from, &to)) =
            self.ranges.range(..=end).next_back().filter(|it| *it.1 >= start)
        {
            self.ranges.remove(&from);
            (start, end) = (start.min(from), end.max(to));
        }
        self.ranges.insert(start, end);
    }

    /// The parts of a range that come from this file.
    fn gaps(&self, range: Range<u64>) -> Vec<Range<u64>> {
        let (mut next, end) = (range.start, range.end.min(self.kept_len));
        let mut gaps = Vec::new();
        for (&from, &to) in self.ranges.range(..end).chain([(&end, &end)]) {
            gaps.extend((next < from).then_some(next..from));
            next = next.max(to);
        }
        gaps
    }

    /// Whether all of its bytes stay.
    pub(crate) fn is_whole(&self) -> bool {
        self.ranges.is_empty() && self.kept_len == self.stat.len
    }
}

pub(crate) struct Staging<F: Fs> {
    contents: Vec<Option<Content>>,
    /// The file that was used last.
    open: Option<(Staged, Arc<F::Handle>)>,
    /// By area.
    has_links: HashMap<usize, bool>,
}

pub(crate) fn open_seen<F: Fs>(
    site: &Site<F>,
    path: &Path,
    seen: &Stat,
) -> Result<Option<Arc<F::Handle>>> {
    let is_seen = |stat: Stat| stat.kind == Kind::File && stat.is_unchanged(seen);
    if !site.top.stat(path)?.is_some_and(is_seen) {
        return Ok(None);
    }
    let Some(file) = found(site.top.open(path, Access::Read))? else { return Ok(None) };
    Ok(is_seen(site.fs.stat(&file)?).then_some(file))
}

impl<F: Fs> Staging<F> {
    pub(crate) fn new() -> Self {
        Self { contents: Vec::new(), open: None, has_links: HashMap::new() }
    }

    pub(crate) fn get(&self, staged: Staged) -> Option<&Content> {
        self.contents.get(staged.0)?.as_ref()
    }

    pub(crate) fn get_mut(&mut self, staged: Staged) -> Option<&mut Content> {
        self.contents.get_mut(staged.0)?.as_mut()
    }

    /// The contents that change a file in place, with their numbers.
    pub(crate) fn edited(&self) -> impl Iterator<Item = (usize, &Content)> {
        let all = self.contents.iter().enumerate();
        all.filter_map(|(number, it)| Some((number, it.as_ref().filter(|it| Self::is_edited(it))?)))
    }

    pub(crate) fn create(&mut self, site: &mut Site<F>, path: &Path) -> Result<Staged> {
        let (staged, index) = (Staged(self.contents.len()), site.area_for(path)?);
        let area = site.area(index)?;
        let file = area.open(data_name(staged.0), Access::Create)?;
        site.unsynced.add_directory(&area)?;
        site.unsynced.add_open(&file)?;
        self.open = Some((staged, file));
        let content = Content { path: path.into(), area: index, len: 0, blank: 0, base: None };
        self.contents.push(Some(content));
        Ok(staged)
    }

    /// Opens a staged file, which the next sync then includes.
    pub(crate) fn open(
        &mut self,
        site: &mut Site<F>,
        staged: Staged,
    ) -> Result<(Arc<F::Handle>, &mut Content)> {
        let content =
            self.contents.get_mut(staged.0).and_then(Option::as_mut).ok_or(Errno::BADF)?;
        let file = match self.open.take().filter(|it| it.0 == staged) {
            Some((_, file)) => file,
            None => site.area(content.area)?.open(data_name(staged.0), Access::Write)?,
        };
        site.unsynced.add_open(&file)?;
        self.open = Some((staged, file.clone()));
        Ok((file, content))
    }

    pub(crate) fn seed(
        &mut self,
        site: &mut Site<F>,
        staged: Staged,
        seed: &Path,
        seen: &Stat,
    ) -> Result<Option<()>> {
        if let Some(source) = open_seen(site, seed, seen)? {
            let (file, content) = self.open(site, staged)?;
            inode::copy_content(&site.fs, &source, &file)?;
            (content.len, content.blank) = (seen.len, seen.len);
            if site.fs.stat(&source)?.is_unchanged(seen) {
                return Ok(Some(()));
            }
        }
        self.discard(site, staged).map(|()| None)
    }

    pub(crate) fn has_links(&mut self, site: &Site<F>, staged: Staged) -> Result<bool> {
        let index = self.get(staged).ok_or(Errno::BADF)?.area;
        if let Some(known) = self.has_links.get(&index) {
            return Ok(*known);
        }
        let area = site.area(index)?;
        let has_links = match site.fs.link(area.entry(&data_name(staged.0)), area.entry(PROBE)) {
            Err(error) if refusal(&error).is_some() => false,
            linked => linked.and_then(|()| area.remove_own(PROBE)).map(|()| true)?,
        };
        self.has_links.insert(index, has_links);
        Ok(has_links)
    }

    pub(crate) fn base_on(
        &mut self,
        site: &mut Site<F>,
        staged: Staged,
        seen: &Stat,
    ) -> Result<Option<()>> {
        let (file, content) = self.open(site, staged)?;
        if open_seen(site, &content.path, seen)?.is_none() {
            return self.discard(site, staged).map(|()| None);
        }
        site.fs.set_len(&file, seen.len)?;
        (content.len, content.base) = (seen.len, Some(Base::new(*seen, false)));
        Ok(Some(()))
    }

    /// Makes a new file an append to the one at its path, if it begins with all bytes of that.
    pub(crate) fn append_to(
        &mut self,
        site: &mut Site<F>,
        staged: Staged,
        seen: &Stat,
    ) -> Result<()> {
        let (file, content) = self.open(site, staged)?;
        let Some(old) = open_seen(site, &content.path, seen)? else { return Ok(()) };
        if content.len >= seen.len && inode::has_same(&site.fs, [&old, &file], 0..seen.len)? {
            content.base = Some(Base::new(*seen, true));
        }
        Ok(())
    }

    pub(crate) fn write(
        &mut self,
        site: &mut Site<F>,
        staged: Staged,
        mut offset: u64,
        mut bytes: &[u8],
    ) -> Result<()> {
        let end = offset.checked_add(bytes.len() as u64).ok_or(Errno::FBIG)?;
        let (file, content) = self.open(site, staged)?;
        if bytes.is_empty() {
            return Ok(());
        }
        if let Some(base) = &mut content.base {
            // An append arrives in chunks, the first of which repeats the end of the old file.
            if base.is_whole() && offset < base.kept_len {
                let overlap = offset..end.min(base.kept_len);
                if let Some(old) = open_seen(site, &content.path, &base.stat)? {
                    let old = inode::read_block(&site.fs, &old, &overlap)?;
                    if let Some(rest) = bytes.strip_prefix(old.as_slice()) {
                        (offset, bytes) = (overlap.end, rest);
                    }
                }
            }
            base.add(offset..end);
        }
        if end > content.len {
            site.fs.set_len(&file, end)?;
            content.len = end;
        }
        inode::write_sparse(&site.fs, &file, offset, bytes, content.blank)?;
        content.blank = content.blank.max(end);
        Ok(())
    }

    pub(crate) fn zero(
        &mut self,
        site: &mut Site<F>,
        staged: Staged,
        range: Range<u64>,
    ) -> Result<()> {
        let (file, content) = self.open(site, staged)?;
        content.base.iter_mut().for_each(|it| it.add(range.clone()));
        inode::zero(&site.fs, &file, range.start..range.end.min(content.blank))
    }

    pub(crate) fn set_len(&mut self, site: &mut Site<F>, staged: Staged, len: u64) -> Result<()> {
        let (file, content) = self.open(site, staged)?;
        site.fs.set_len(&file, len)?;
        (content.len, content.blank) = (len, content.blank.min(len));
        if let Some(base) = content.base.as_mut().filter(|it| len < it.kept_len) {
            base.kept_len = len;
            base.ranges.retain(|start, end| {
                *end = len.min(*end);
                *start < len
            });
        }
        Ok(())
    }

    pub(crate) fn read(
        &mut self,
        site: &mut Site<F>,
        staged: Staged,
        offset: u64,
        bytes: &mut [u8],
    ) -> Result<Option<usize>> {
        let (file, content) = self.open(site, staged)?;
        let len = site.fs.read(&file, offset, bytes)?;
        let base = content.base.as_ref().filter(|it| offset < it.kept_len);
        let Some(base) = base else { return Ok(Some(len)) };
        let Some(old) = open_seen(site, &content.path, &base.stat)? else { return Ok(None) };
        for gap in base.gaps(offset..offset + len as u64) {
            let part = (gap.start - offset) as usize..(gap.end - offset) as usize;
            site.fs.read(&old, gap.start, &mut bytes[part])?;
        }
        Ok(Some(len))
    }

    pub(crate) fn discard(&mut self, site: &mut Site<F>, staged: Staged) -> Result<()> {
        let content = self.contents.get_mut(staged.0).and_then(Option::take).ok_or(Errno::BADF)?;
        self.open = None;
        site.area(content.area)?.remove_own(data_name(staged.0))?;
        content.base.map_or(Ok(()), |_| site.remove_own_log(staged.0))
    }

    /// Whether the content differs from its base, or may.
    pub(crate) fn is_edited(content: &Content) -> bool {
        let differs = |it: &Base| it.is_complete || !it.is_whole() || content.len != it.stat.len;
        content.base.as_ref().is_some_and(differs)
    }

    /// Makes edited content a file of its own. If its base has changed, that is a conflict later.
    pub(crate) fn detach(&mut self, site: &mut Site<F>, staged: Staged) -> Result<()> {
        if !self.get(staged).is_some_and(Self::is_edited) {
            return Ok(());
        }
        let (file, content) = self.open(site, staged)?;
        let Some(base) = &content.base else { return Ok(()) };
        let Some(old) = open_seen(site, &content.path, &base.stat)? else { return Ok(()) };
        let gaps = base.gaps(0..base.kept_len);
        let holes = base.stat.len.saturating_sub(base.stat.space);
        let len: u64 = gaps.iter().map(|it| it.end - it.start).sum();
        Room::new(&site.fs).take(&file, len.saturating_sub(holes))?;
        for gap in gaps {
            inode::copy_range(&site.fs, &old, &file, gap)?;
        }
        if site.fs.stat(&old)?.is_unchanged(&base.stat) {
            (content.base, content.blank) = (None, content.len);
        }
        Ok(())
    }
}
