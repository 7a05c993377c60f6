//! Watches which pages a tree uses before it is frozen. [`vm_remote::hot`] chooses among them.
//!
//! The result is only a hint, so errors merely shorten it, and it does not matter that reclaim and
//! remote swap clear accessed bits too.

use alloc::vec::Vec;
use core::time::Duration;

use ckpt::object::hot_pages::{HotPages, PAGES_MAX};
use kapi::{
    alloc::collected,
    clock,
    fd::file_ref,
    mm::Mm,
    task::{current, Task},
    thread::cond_resched,
    Result,
};
use vm_remote::hot::{self, Range};

use super::memory::Cursor;
use crate::{
    net,
    proc::types::{cause::Cause, tree::ProcessTree},
};

/// Covers a timer of 10 Hz, which is common in servers and likely to be due after the freeze.
const PERIOD: Duration = Duration::from_millis(120);
/// The most huge pages of a process that are watched page by page. One that uses more is working
/// through its memory, and is better served by keeping them whole.
const SPLITS_MAX: usize = 8;
/// The time for one pass over the memory of a tree, multiplied by the time scale. What it does not
/// reach has no hot pages.
const PASS_TIME_MAX: Duration = Duration::from_secs(1);
/// The most hot pages of a tree.
const TREE_PAGES_MAX: usize = 2 * PAGES_MAX;

/// The processes to watch. Watching delays the move, so it is done only if the move is in no hurry
/// and clients may be waiting for the tree.
pub(crate) fn candidates(tree: &ProcessTree, cause: Cause) -> Vec<Task> {
    let mut fds = tree.all.iter().flat_map(|it| &it.snapshot.outline.fds);
    let is_wanted = matches!(cause, Cause::Requested { .. } | Cause::Relocation { .. })
        && fds.any(|fd| fd.file.info().kind == file_ref::KIND_SOCKET);
    collected(tree.all.iter().filter(|_| is_wanted).map(|it| Ok(it.task.clone())))
        .unwrap_or_default()
}

/// The watched ranges of a tree, by the ID of their address space. It holds no reference to these,
/// because that would delay the effects of an exit.
#[derive(Default)]
pub(crate) struct Watch(Vec<(usize, Vec<Range>)>);

impl Watch {
    /// Watches for two periods, of which the second stays open until [`Self::hot_pages`].
    #[inline(never)]
    pub(crate) fn begin(tasks: &[Task], sleep: impl Fn(Duration)) -> Self {
        let spaces = || tasks.iter().flat_map(Task::mm);
        let pass_end_ns = || clock::now_ns() + current::nanos(PASS_TIME_MAX * net::timescale());
        let end_ns = pass_end_ns();
        for mm in spaces() {
            let _ = take_accessed(&mm, end_ns);
            mm.try_flush_tlb();
        }
        sleep(PERIOD);
        let end_ns = pass_end_ns();
        let watched = collected(spaces().map(|mm| Ok((mm.id(), end_first_period(&mm, end_ns)?))));
        sleep(PERIOD);
        Self(watched.unwrap_or_default())
    }

    /// The hot pages of each process of the frozen tree.
    #[inline(never)]
    pub(crate) fn hot_pages(&mut self, tree: &ProcessTree) -> Result<Vec<HotPages>> {
        let mut room = TREE_PAGES_MAX;
        collected(tree.all.iter().map(|member| {
            let pages = self.choose(&member.snapshot.mm, room.min(PAGES_MAX)).unwrap_or_default();
            room -= pages.len();
            Ok(HotPages(pages))
        }))
    }

    fn choose(&mut self, mm: &Mm, max: usize) -> Option<Vec<u64>> {
        let (_, ranges) = self.0.iter_mut().find(|(id, _)| max != 0 && *id == mm.id())?;
        for range in ranges.iter_mut() {
            range.later = mm.accessed(range.first * Mm::PAGE, range.pages, false).ok()?.bits;
        }
        hot::choose(ranges, max).ok()
    }
}

/// Reads and clears the accessed bits of all private pages. The ranges do not overlap.
#[inline(never)]
fn take_accessed(mm: &Mm, end_ns: u64) -> Result<Vec<Range>> {
    let (mut ranges, mut cursor) = (Vec::new(), Cursor::default());
    while let Some((start, pages)) = cursor.next(mm)?.filter(|_| clock::now_ns() < end_ns) {
        let (first, pages) = (start / Mm::PAGE, pages as u64);
        let accessed = mm.accessed(start, pages, true)?;
        let earlier = (!accessed.has_huge).then_some(accessed.bits);
        ranges.try_reserve(1)?;
        ranges.push(Range { first, pages, earlier, ..Range::default() });
        cond_resched();
    }
    Ok(ranges)
}

/// A huge page has only one accessed bit, so those in use are mapped with PTEs for the second
/// period. They then move as base pages, as they would after a fault on the target.
fn end_first_period(mm: &Mm, end_ns: u64) -> Result<Vec<Range>> {
    let mut ranges = take_accessed(mm, end_ns)?;
    if ranges.iter().filter(|it| it.earlier.is_none()).count() > SPLITS_MAX {
        ranges.retain(|it| it.earlier.is_some());
    }
    hot::narrow(&mut ranges);
    for huge in ranges.iter().filter(|it| it.earlier.is_none()) {
        mm.split_pmd(huge.first * Mm::PAGE);
        // Every PTE has inherited the bit of the PMD.
        mm.accessed(huge.first * Mm::PAGE, huge.pages, true)?;
    }
    mm.try_flush_tlb();
    Ok(ranges)
}
