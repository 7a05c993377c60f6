//! Fills the address space of a restored process with placeholders for the pages that are still on
//! the source node. Post-copy fetches the contents once the process runs.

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

use super::incoming::{Incoming, Member};
use crate::postcopy::address_space::Target;

struct Inserter<'a> {
    current: &'a CurrentTask,
    space: &'a Target,
    mm: Mm,
    memory: &'a Memory,
    /// Pages of private file mappings that were left out, because they lie beyond the file's end.
    beyond_end: Vec<PageRange>,
}

/// Inserts the pages that the manifest lists, or reads those of a checkpoint.
#[inline(never)]
pub(crate) fn insert(current: &CurrentTask, incoming: &Incoming, member: &Member) -> Result {
    if let Some(checkpoint) = &incoming.checkpoint {
        let index = incoming.members.iter().position(|it| it.process() == member.process());
        return checkpoint.fill(current, index.ok_or(Errno::EINVAL)?, &member.memory()?.vmas.0);
    }
    let beyond_end = insert_all(current, member, &member.memory()?.pagemap, &[])?;
    *member.beyond_end.lock() = beyond_end;
    Ok(())
}

/// Inserts the pages that the freeze image adds.
///
/// A file may have grown again since pages were found beyond its end, so those are tried once more.
/// What still lies beyond it stays out: truncation discards private copies of a file's pages too,
/// and an access gets `SIGBUS` as it would on a single machine.
pub(crate) fn insert_changed(current: &CurrentTask, member: &Member, part: &FreezeImage) -> Result {
    let left_out = core::mem::take(&mut *member.beyond_end.lock());
    insert_all(current, member, &part.pagemap, &left_out).map(drop)
}

/// Fetches the pages that the process will probably need at once.
pub(crate) fn fetch_hot(incoming: &Incoming, member: &Member, part: &FreezeImage) {
    let has_any = |it: &Member| it.freeze_image().is_ok_and(|it| !it.hot_pages.0.is_empty());
    if let Some(space) = member.space.lock().as_ref().filter(|_| has_any(member)) {
        space
            .fetch_hot(&part.hot_pages.0, incoming.members.iter().filter(|it| has_any(it)).count());
    }
}

/// Returns the pages that lie beyond the end of their file.
fn insert_all(
    current: &CurrentTask,
    member: &Member,
    pagemap: &Pagemap,
    further: &[PageRange],
) -> Result<Vec<PageRange>> {
    let space = member.space.lock();
    let mut inserter = Inserter {
        current,
        space: space.as_ref().ok_or(Errno::EINVAL)?,
        mm: Mm::current().ok_or(Errno::EINVAL)?,
        memory: member.memory()?,
        beyond_end: Vec::new(),
    };
    pagemap.ranges().iter().chain(further).try_for_each(|range| inserter.range(pagemap, *range))?;
    Ok(inserter.beyond_end)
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
        match self.space.replace(&self.mm, start, range.count) {
            Err(Errno::EFAULT) => {}
            other => return other.map(drop),
        }
        let mut end =
            (self.current.mapped_file_end(start)? / Mm::PAGE).clamp(range.start, range.end());
        self.space.replace(&self.mm, start, end - range.start)?;
        // If the file has only just shrunk, the first attempt has left blank pages beyond its end.
        while end < range.end() {
            match self.space.replace(&self.mm, end * Mm::PAGE, 1) {
                Ok(_) => end += 1,
                Err(Errno::EFAULT) => break,
                Err(errno) => return Err(errno),
            }
        }
        self.beyond_end.try_reserve(1)?;
        self.beyond_end.push(PageRange { start: end, count: range.end() - end });
        Ok(())
    }
}
