//! Maps frames for remote pages into the address space of a process that is being restored.
//!
//! Insertion skips pages that are already remote. Ranges may therefore overlap those of earlier
//! calls, and a batch that succeeded only in part can simply be repeated.

use core::sync::atomic::Ordering;

use kapi::{
    mm::{evict::MmName, page::BATCH_MAX, shrinker::group_pages_max, How, InsertBatch, Mm},
    thread::cond_resched,
    Errno, Result,
};
use vm_remote::{
    limits::HUGE_PAGES,
    run::{Run, RunSet},
    tag::Tag,
};

use super::{
    stats,
    target::{Placed, TargetSpace},
    Postcopy,
};
use crate::pager::pool;

/// The kind of range into which frames are inserted.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Over {
    /// Unpopulated anonymous memory.
    Holes,
    /// Unpopulated anonymous memory, which gets huge frames where possible.
    HugeHoles,
    /// A private file mapping. Each page is first copied on write, and the copy is then replaced.
    Private,
}

/// The attempts per batch. A transient reference from another task can make one fail.
const TRIES: u32 = 8;

/// Makes `pages` pages from the address `start` remote, and returns how many were not remote
/// before. Each frame is tagged with its virtual page number.
///
/// Fails with `EBUSY` if a local page cannot be replaced, and with `ENOMEM` if the pages exceed the
/// limit of the cgroup or the pool. Frames that were inserted before an error stay mapped.
pub(super) fn insert(
    postcopy: &Postcopy,
    space: &TargetSpace,
    mm: &Mm,
    start: u64,
    pages: u64,
    over: Over,
) -> Result<u64> {
    if start % Mm::PAGE != 0 || !space.state(|state| state.accepts_pages()) {
        return Err(Errno::EINVAL);
    }
    let first = start / Mm::PAGE;
    let last = first.checked_add(pages).ok_or(Errno::EINVAL)?;
    Tag::new(space.handle, last).ok_or(Errno::EINVAL)?;
    // Frames are charged to the caller's cgroup. Beyond its limit, each charge would invoke the OOM
    // killer, whose victim might be another process.
    if space.inserted.load(Ordering::Relaxed).saturating_add(pages) > group_pages_max() {
        log::warn!("address space {:#x} exceeds the memory limit of its cgroup", space.id.0);
        return Err(Errno::ENOMEM);
    }
    let mut batch = InsertBatch::new(pages)?;
    let (mut at, mut placed, mut tries) = (first, 0, 0);
    while at < last {
        let wanted = Run::new(at, (last - at).min(BATCH_MAX as u64)).ok_or(Errno::EINVAL)?;
        let far = far_of(space, mm, &mut batch, wanted)?;
        let may_be_huge = over == Over::HugeHoles && far.is_empty() && is_huge(wanted);
        if may_be_huge && step_huge(postcopy, space, mm, &mut batch, wanted)? {
            placed += wanted.pages();
            (at, tries) = (wanted.end(), 0);
            continue;
        }
        if over == Over::Private {
            let near = far.missing_of(wanted)?;
            near.iter().try_for_each(|run| mm.unshare(run.first() * Mm::PAGE, run.pages()))?;
        }
        let how = if over == Over::Private { How::Replace } else { How::Holes };
        let done = step(postcopy, space, mm, &mut batch, wanted, how, far)?;
        placed += done.placed;
        if done.dry {
            pool::grow(1)?;
        } else if done.refused {
            tries += 1;
            if tries == TRIES {
                return Err(Errno::EBUSY);
            }
            cond_resched();
        } else {
            at += done.looked_at;
            tries = 0;
        }
    }
    Ok(placed)
}

fn is_huge(run: Run) -> bool {
    run.first() % HUGE_PAGES == 0 && run.pages() == HUGE_PAGES
}

/// Inserts one huge frame. Returns false if the caller must fall back to base pages, for example
/// because the range is partly populated or the pool has no free huge frame.
fn step_huge(
    postcopy: &Postcopy,
    space: &TargetSpace,
    mm: &Mm,
    batch: &mut InsertBatch,
    wanted: Run,
) -> Result<bool> {
    if !*space.places.lock().takes_huge.get_or_insert_with(|| mm.prepare_huge()) {
        return Ok(false);
    }
    // If the pool cannot grow, the fallback either finds single frames or reports the error.
    let _ = pool::grow(wanted.pages());
    let done = match step(postcopy, space, mm, batch, wanted, How::Huge, RunSet::new()) {
        Err(Errno::EINVAL) => return Ok(false), // The mapping ends inside the huge page.
        done => done?,
    };
    stats::HUGE_INSERTED.add(u64::from(done.placed == wanted.pages()));
    Ok(done.placed == wanted.pages())
}

/// Returns the pages of `run` that were inserted earlier, and not fetched or unmapped since.
fn far_of(space: &TargetSpace, mm: &Mm, batch: &mut InsertBatch, run: Run) -> Result<RunSet> {
    let mut far = RunSet::new();
    let untouched = space.places.lock().set.missing_of(run)?;
    if untouched.first() == Some(&run) {
        return Ok(far);
    }
    // Consult the page table, because a huge frame keeps its tag until its last part is unmapped.
    let tags = mm.tags_of(batch, run.first() * Mm::PAGE, run.pages())?;
    for (tag, page) in tags.iter().zip(run.first()..) {
        let ours = Tag::new(space.handle, page).map_or(0, Tag::word);
        if let (true, Some(run)) = (*tag == ours, Run::new(page, 1)) {
            far.insert(run)?;
        }
    }
    Ok(far)
}

struct Done {
    looked_at: u64,
    placed: u64,
    dry: bool,
    /// Whether any of the scanned pages is still not remote.
    refused: bool,
}

/// Makes one attempt to insert `wanted`, of which the pages in `remote` are already inserted.
fn step(
    postcopy: &Postcopy,
    space: &TargetSpace,
    mm: &Mm,
    batch: &mut InsertBatch,
    wanted: Run,
    how: How,
    mut far: RunSet,
) -> Result<Done> {
    let mut places = space.places.lock();
    places.stream.reserve(BATCH_MAX)?;
    places.mm.get_or_insert_with(|| MmName::of(mm));
    let tag = Tag::new(space.handle, wanted.first()).ok_or(Errno::EINVAL)?;
    // Count the frames first, because one can be freed as soon as it is mapped.
    postcopy.targets.expect(space.handle, wanted.pages());
    // If the address space was lost or abandoned meanwhile, its handle may have been reused. After
    // this check, the nonzero count prevents that.
    if !space.state(|state| state.accepts_pages()) {
        postcopy.targets.unexpect(space.handle, wanted.pages());
        return Err(Errno::EINVAL);
    }
    let start = wanted.first() * Mm::PAGE;
    let result = mm.insert(batch, start, wanted.pages(), tag.word(), how);
    let taken = result.map_or(0, |inserted| inserted.taken);
    postcopy.targets.unexpect(space.handle, wanted.pages() - taken);
    let inserted = result?;
    let looked_at = Run::new(wanted.first(), inserted.looked_at).ok_or(Errno::EINVAL)?;
    let frames = batch.frames(inserted.looked_at);
    let placed = note(&mut places, frames, looked_at.first(), &mut far)?;
    stats::PAGES_INSERTED.add(placed);
    space.inserted.fetch_add(placed, Ordering::Relaxed);
    Ok(Done {
        looked_at: inserted.looked_at,
        placed,
        dry: inserted.dry,
        refused: !far.missing_of(looked_at)?.is_empty(),
    })
}

/// Records the inserted frames, and returns their number. A zero in `frames` is a skipped page.
fn note(places: &mut Placed, frames: &[u64], first: u64, far: &mut RunSet) -> Result<u64> {
    let (mut at, mut placed) = (0, 0);
    while let Some(from) = (at..frames.len()).find(|at| frames[*at] != 0) {
        let count = frames[from..].iter().take_while(|frame| **frame != 0).count();
        at = from + count;
        for (frame, page) in frames[from..at].iter().zip(first + from as u64..) {
            places.stream.push(*frame, page)?;
        }
        if let Some(run) = Run::new(first + from as u64, count as u64) {
            places.set.insert(run)?;
            far.insert(run)?;
        }
        placed += count as u64;
    }
    Ok(placed)
}
