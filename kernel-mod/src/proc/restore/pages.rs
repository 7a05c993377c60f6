//! Fills the address space of a restored process with placeholders for the pages that are still on
//! the source node. Post-copy fetches the contents once the process runs.
//!
//! On a kernel that allows no placeholder in a file mapping, such pages get a private copy with
//! arbitrary content instead. The freeze overwrites each of them, or the move fails.

use alloc::vec::Vec;

use ckpt::{
    manifest::Memory,
    object::{
        pagemap::{PageRange, PageRun, Pagemap},
        vma::VmaKind,
    },
    FreezeImage,
};
use kapi::{mm::Mm, task::current::CurrentTask, Errno, Result};
use vm_remote::run::{Run, RunSet};

use super::incoming::{Incoming, Member, Phase};
use crate::postcopy::address_space::Target;

struct Inserter<'a> {
    current: &'a CurrentTask,
    space: &'a Target,
    mm: Mm,
    memory: &'a Memory,
    left_out: LeftOut,
}

/// The pages of private file mappings that got no placeholder.
#[derive(Default)]
struct LeftOut {
    /// They lie beyond the file's end.
    beyond_end: Vec<PageRange>,
    /// They have private copies, which have yet to be overwritten.
    blank: RunSet,
}

/// Inserts the pages that the manifest lists, or reads those of a checkpoint.
#[inline(never)]
pub(crate) fn insert(current: &CurrentTask, incoming: &Incoming, member: &Member) -> Result {
    if let Some(checkpoint) = &incoming.checkpoint {
        let index = incoming.members.iter().position(|it| it.process() == member.process());
        return checkpoint.fill(current, index.ok_or(Errno::EINVAL)?, &member.memory()?.vmas.0);
    }
    let left_out = insert_all(current, member, &member.memory()?.pagemap, &[])?;
    *member.beyond_end.lock() = left_out.beyond_end;
    Ok(())
}

/// Inserts the pages that the freeze image adds.
///
/// A file may have grown again since pages were found beyond its end, so those are tried once more.
/// What still lies beyond it stays out: truncation discards private copies of a file's pages too,
/// and an access gets `SIGBUS` as it would on a single machine.
pub(crate) fn insert_changed(
    current: &CurrentTask,
    incoming: &Incoming,
    member: &Member,
    part: &FreezeImage,
) -> Result {
    if !Mm::has_file_device_pages() {
        return insert_and_copy(current, incoming, member, part);
    }
    let left_out = core::mem::take(&mut *member.beyond_end.lock());
    insert_all(current, member, &part.pagemap, &left_out).map(drop)
}

/// Inserts the anonymous pages that the freeze image adds, and copies all written pages of private
/// file mappings from the source.
#[inline(never)]
fn insert_and_copy(
    current: &CurrentTask,
    incoming: &Incoming,
    member: &Member,
    part: &FreezeImage,
) -> Result {
    let listed = listed_file_pages(member.memory()?, part)?;
    let blank = insert_all(current, member, &part.pagemap, listed.ranges())?.blank;
    let write = |page: u64, bytes: &[u8]| match incoming.phase() {
        Phase::Discard => Err(Errno::EINTR),
        _ => current.write_code(page * Mm::PAGE, bytes),
    };
    let space = member.space.lock();
    space.as_ref().ok_or(Errno::EINVAL)?.copy(&blank, incoming.members.len(), write)
}

/// The manifest's pages in those private file mappings that the freeze image keeps.
fn listed_file_pages(memory: &Memory, part: &FreezeImage) -> Result<Pagemap> {
    let (mut listed, mut unmapped) = (Pagemap::new(), Pagemap::new());
    for range in memory.written_file_pages() {
        listed.push(range.start, range.count)?;
    }
    for span in &part.change.unmap {
        unmapped.push(span.start / Mm::PAGE, (span.end - span.start) / Mm::PAGE)?;
    }
    Ok(listed.minus(&unmapped)?)
}

/// Fetches the pages that the process will probably need at once.
pub(crate) fn fetch_hot(incoming: &Incoming, member: &Member, part: &FreezeImage) {
    let has_any = |it: &Member| it.freeze_image().is_ok_and(|it| !it.hot_pages.0.is_empty());
    if let Some(space) = member.space.lock().as_ref().filter(|_| has_any(member)) {
        space
            .fetch_hot(&part.hot_pages.0, incoming.members.iter().filter(|it| has_any(it)).count());
    }
}

fn insert_all(
    current: &CurrentTask,
    member: &Member,
    pagemap: &Pagemap,
    further: &[PageRange],
) -> Result<LeftOut> {
    let space = member.space.lock();
    let mut inserter = Inserter {
        current,
        space: space.as_ref().ok_or(Errno::EINVAL)?,
        mm: Mm::current().ok_or(Errno::EINVAL)?,
        memory: member.memory()?,
        left_out: LeftOut::default(),
    };
    pagemap.ranges().iter().chain(further).try_for_each(|range| inserter.range(pagemap, *range))?;
    Ok(inserter.left_out)
}

impl Inserter<'_> {
    /// Splits a range at the bounds of the manifest's mappings. What lies between those is
    /// anonymous memory that was mapped after the manifest was taken.
    fn range(&mut self, pagemap: &Pagemap, range: PageRange) -> Result {
        let vmas = &self.memory.vmas.0;
        let mut at = range.start;
        while at < range.end() {
            let next = vmas.get(vmas.partition_point(|vma| vma.end / Mm::PAGE <= at));
            let (edge, is_file) = match next {
                Some(vma) if vma.start / Mm::PAGE <= at => {
                    (vma.end / Mm::PAGE, matches!(vma.kind, VmaKind::FilePrivate(_)))
                }
                Some(vma) => (vma.start / Mm::PAGE, false),
                None => (range.end(), false),
            };
            let part = PageRange { start: at, count: edge.min(range.end()) - at };
            match is_file {
                true => self.of_file(part)?,
                false => self.anonymous(pagemap, part)?,
            }
            at = part.end();
        }
        Ok(())
    }

    fn anonymous(&self, pagemap: &Pagemap, range: PageRange) -> Result {
        for PageRun { range, huge } in pagemap.runs(range) {
            match huge {
                true => self.space.insert_huge(&self.mm, range.start * Mm::PAGE, range.count)?,
                false => self.space.insert(&self.mm, range.start * Mm::PAGE, range.count)?,
            };
        }
        Ok(())
    }

    /// A placeholder can only replace a private copy of the file's page, and there is none beyond
    /// the end of the file. The manifest lists such pages if the file was truncated, or if the
    /// running process mapped something else there between the listing of its mappings and of its
    /// pages, as the dynamic linker does for `.bss`.
    fn of_file(&mut self, range: PageRange) -> Result {
        let start = range.start * Mm::PAGE;
        match self.replace(range.start, range.count) {
            Err(Errno::EFAULT) => {}
            other => return other,
        }
        let mut end =
            (self.current.mapped_file_end(start)? / Mm::PAGE).clamp(range.start, range.end());
        self.replace(range.start, end - range.start)?;
        // If the file has only just shrunk, the first attempt has left blank pages beyond its end.
        while end < range.end() {
            match self.replace(end, 1) {
                Ok(()) => end += 1,
                Err(Errno::EFAULT) => break,
                Err(errno) => return Err(errno),
            }
        }
        self.left_out.beyond_end.try_reserve(1)?;
        self.left_out.beyond_end.push(PageRange { start: end, count: range.end() - end });
        Ok(())
    }

    fn replace(&mut self, first: u64, count: u64) -> Result {
        if Mm::has_file_device_pages() {
            return self.space.replace(&self.mm, first * Mm::PAGE, count).map(drop);
        }
        self.mm.unshare(first * Mm::PAGE, count)?;
        Ok(Run::new(first, count).map_or(Ok(()), |run| self.left_out.blank.insert(run))?)
    }
}
