//! Maps frames for remote pages into the address space of a process that is being restored.
//!
//! Insertion skips pages that are already remote. Ranges may therefore overlap those of earlier
//! calls, and a batch that succeeded only in part can simply be repeated.

use core::sync::atomic::Ordering;

use kapi::{
    mm::{evict::WeakMm, page::BATCH_MAX, shrinker::memcg_max_pages, InsertBatch, InsertMode, Mm},
    thread::{cond_resched, fatal_signal_pending},
    Errno, Result,
};
use vm_remote::{
    limits::HUGE_PAGES,
    run::{Run, RunSet},
    tag::Tag,
};

use super::{
    stats,
    target::{InsertedPages, TargetSpace},
    Postcopy,
};
use crate::pager::pool;

/// The kind of range into which frames are inserted.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum RangeKind {
    /// Unpopulated anonymous memory.
    Anon,
    /// Unpopulated anonymous memory, which gets huge frames where possible.
    AnonHuge,
    /// A private file mapping. Each page is first copied on write, and the copy is then replaced.
    PrivateFile,
}

/// The attempts per batch. A transient reference from another task can make one fail.
const TRIES: u32 = 8;

/// Makes `pages` pages from the address `start` remote, and returns how many were not remote
/// before. Each frame is tagged with its virtual page number.
///
/// Fails with `EBUSY` if a local page cannot be replaced, with `ENOMEM` if the pages exceed the
/// limit of the cgroup, and with [`pool::FULL`]. Frames that were inserted before stay mapped.
pub(super) fn insert(
    postcopy: &Postcopy,
    space: &TargetSpace,
    mm: &Mm,
    start: u64,
    pages: u64,
    kind: RangeKind,
) -> Result<u64> {
    if start % Mm::PAGE != 0 || !space.state(|state| state.accepts_pages()) {
        return Err(Errno::EINVAL);
    }
    let first = start / Mm::PAGE;
    let last = first.checked_add(pages).ok_or(Errno::EINVAL)?;
    Tag::new(space.handle, last).ok_or(Errno::EINVAL)?;
    // Frames are charged to the caller's cgroup. Beyond its limit, each charge would invoke the OOM
    // killer, whose victim might be another process.
    if space.inserted.load(Ordering::Relaxed).saturating_add(pages) > memcg_max_pages() {
        log::warn!("address space {:#x} exceeds the memory limit of its cgroup", space.id.0);
        return Err(Errno::ENOMEM);
    }
    pool::check_room(pages)?;
    let mut batch = InsertBatch::new(pages)?;
    let (mut at, mut added, mut tries) = (first, 0, 0);
    while at < last {
        if fatal_signal_pending() {
            return Err(Errno::EINTR);
        }
        cond_resched();
        let wanted = Run::new(at, (last - at).min(BATCH_MAX as u64)).ok_or(Errno::EINVAL)?;
        let remote = remote_pages(space, mm, &mut batch, wanted)?;
        let may_be_huge = kind == RangeKind::AnonHuge && remote.is_empty() && is_huge(wanted);
        if may_be_huge && insert_huge(postcopy, space, mm, &mut batch, wanted)? {
            added += wanted.pages();
            (at, tries) = (wanted.end(), 0);
            continue;
        }
        if kind == RangeKind::PrivateFile {
            let local = remote.missing_of(wanted)?;
            local.iter().try_for_each(|run| mm.unshare(run.first() * Mm::PAGE, run.pages()))?;
        }
        let mode = if kind == RangeKind::PrivateFile {
            InsertMode::Replace
        } else {
            InsertMode::FillHoles
        };
        let attempt = insert_batch(postcopy, space, mm, &mut batch, wanted, mode, remote)?;
        added += attempt.added;
        if attempt.pool_empty {
            pool::grow(1)?;
        } else if attempt.incomplete {
            tries += 1;
            if tries == TRIES {
                return Err(Errno::EBUSY);
            }
        } else {
            at += attempt.scanned;
            tries = 0;
        }
    }
    Ok(added)
}

fn is_huge(run: Run) -> bool {
    run.first() % HUGE_PAGES == 0 && run.pages() == HUGE_PAGES
}

/// Inserts one huge frame. Returns false if the caller must fall back to base pages, for example
/// because the range is partly populated or the pool has no free huge frame.
fn insert_huge(
    postcopy: &Postcopy,
    space: &TargetSpace,
    mm: &Mm,
    batch: &mut InsertBatch,
    wanted: Run,
) -> Result<bool> {
    if !*space.pages.lock().allows_huge.get_or_insert_with(|| mm.prepare_huge()) {
        return Ok(false);
    }
    // If the pool cannot grow, the fallback either finds single frames or reports the error.
    let _ = pool::grow(wanted.pages());
    let attempt =
        match insert_batch(postcopy, space, mm, batch, wanted, InsertMode::Huge, RunSet::new()) {
            Err(Errno::EINVAL) => return Ok(false), // The mapping ends inside the huge page.
            attempt => attempt?,
        };
    stats::HUGE_INSERTED.add(u64::from(attempt.added == wanted.pages()));
    Ok(attempt.added == wanted.pages())
}

/// Returns the pages of `run` that were inserted earlier, and not fetched or unmapped since.
fn remote_pages(space: &TargetSpace, mm: &Mm, batch: &mut InsertBatch, run: Run) -> Result<RunSet> {
    let mut remote = RunSet::new();
    if run.first() >= space.pages.lock().end {
        return Ok(remote);
    }
    // Consult the page table, because a huge frame keeps its tag until its last part is unmapped.
    let tags = mm.tags_into(batch, run.first() * Mm::PAGE, run.pages())?;
    for (tag, page) in tags.iter().zip(run.first()..) {
        let expected = Tag::new(space.handle, page).map_or(0, Tag::word);
        if let (true, Some(run)) = (*tag == expected, Run::new(page, 1)) {
            remote.insert(run)?;
        }
    }
    Ok(remote)
}

struct Attempt {
    scanned: u64,
    added: u64,
    pool_empty: bool,
    /// Whether any of the scanned pages is still not remote.
    incomplete: bool,
}

/// Makes one attempt to insert `wanted`, of which the pages in `remote` are already inserted.
fn insert_batch(
    postcopy: &Postcopy,
    space: &TargetSpace,
    mm: &Mm,
    batch: &mut InsertBatch,
    wanted: Run,
    mode: InsertMode,
    mut remote: RunSet,
) -> Result<Attempt> {
    let mut pages = space.pages.lock();
    pages.stream.reserve(BATCH_MAX)?;
    pages.mm.get_or_insert_with(|| WeakMm::of(mm));
    let tag = Tag::new(space.handle, wanted.first()).ok_or(Errno::EINVAL)?;
    // Count the frames first, because one can be freed as soon as it is mapped.
    postcopy.targets.charge(space.handle, wanted.pages());
    // If the address space was lost or abandoned meanwhile, its handle may have been reused. After
    // this check, the nonzero count prevents that.
    if !space.state(|state| state.accepts_pages()) {
        postcopy.targets.uncharge(space.handle, wanted.pages());
        return Err(Errno::EINVAL);
    }
    let start = wanted.first() * Mm::PAGE;
    let result = mm.insert(batch, start, wanted.pages(), tag.word(), mode);
    let taken = result.map_or(0, |inserted| inserted.allocated);
    postcopy.targets.uncharge(space.handle, wanted.pages() - taken);
    let inserted = result?;
    let scanned = Run::new(wanted.first(), inserted.scanned).ok_or(Errno::EINVAL)?;
    let frames = batch.frames(inserted.scanned);
    let added = record_frames(&mut pages, frames, scanned.first(), &mut remote)?;
    stats::PAGES_INSERTED.add(added);
    space.inserted.fetch_add(added, Ordering::Relaxed);
    Ok(Attempt {
        scanned: inserted.scanned,
        added,
        pool_empty: inserted.pool_empty,
        incomplete: !remote.missing_of(scanned)?.is_empty(),
    })
}

/// Records the inserted frames, and returns their number. A zero in `frames` is a skipped page.
fn record_frames(
    pages: &mut InsertedPages,
    frames: &[u64],
    first: u64,
    remote: &mut RunSet,
) -> Result<u64> {
    let (mut at, mut added) = (0, 0);
    while let Some(from) = (at..frames.len()).find(|at| frames[*at] != 0) {
        let count = frames[from..].iter().take_while(|frame| **frame != 0).count();
        at = from + count;
        for (frame, page) in frames[from..at].iter().zip(first + from as u64..) {
            pages.stream.push(*frame, page)?;
        }
        if let Some(run) = Run::new(first + from as u64, count as u64) {
            pages.end = pages.end.max(run.end());
            remote.insert(run)?;
        }
        added += count as u64;
    }
    Ok(added)
}
