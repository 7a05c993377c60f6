//! Builds the pagemap: the list of private pages that a process image has in place of their data.
//!
//! Listing too many pages is harmless, because the source replies with whatever the process would
//! have read there. Omitting a populated page would lose its data.

use kapi::{
    mm::{Mm, Run as RawRun, VmaBacking, VmaRange},
    thread::fatal_signal_pending,
    Errno, Result,
};
use vm_remote::{
    limits::HUGE_PAGES,
    run::{Run, RunSet},
};

/// The virtual page numbers of a process's private pages.
#[derive(Debug, Default)]
pub(crate) struct Pagemap {
    /// Anonymous pages.
    pub(crate) anon: RunSet,
    /// Modified pages of private file mappings.
    pub(crate) written: RunSet,
    /// The huge pages within `anon`, numbered in units of the huge page size.
    pub(crate) huge: RunSet,
}

/// The maximum number of runs that one call of `Mm::populated` returns.
const RUNS: usize = 32;

/// Scans an address space. If the process is running, the result is not an atomic snapshot.
pub(crate) fn collect(mm: &Mm) -> Result<Pagemap> {
    collect_incremental(mm, &RunSet::new())
}

/// Like [`collect`], but assumes that the pages in `known` are still populated wherever a suitable
/// mapping covers them. This keeps the scan during the freeze short.
pub(crate) fn collect_incremental(mm: &Mm, known: &RunSet) -> Result<Pagemap> {
    let mut pagemap = Pagemap::default();
    // A page on a swap device cannot be told from a hole without reading it. If there are any, list
    // all that the populated page tables cover, and let the source report the holes later.
    let exact = !mm.has_swapped();
    let mut at = 0;
    while let Some(vma) = mm.find_vma(at)? {
        match vma.kind {
            VmaBacking::Anon => {
                let sets = OutputSets { pages: &mut pagemap.anon, huge: &mut pagemap.huge };
                add_mapping(mm, &vma, exact, known, sets)?;
            }
            VmaBacking::FileCow => {
                let sets = OutputSets { pages: &mut pagemap.written, huge: &mut pagemap.huge };
                add_mapping(mm, &vma, true, known, sets)?;
            }
            VmaBacking::FileClean | VmaBacking::Special => (),
        }
        at = vma.end;
        if fatal_signal_pending() {
            return Err(Errno::EINTR);
        }
    }
    Ok(pagemap)
}

/// The sets to which the pages of one mapping are added.
struct OutputSets<'a> {
    pages: &'a mut RunSet,
    huge: &'a mut RunSet,
}

fn add_mapping(
    mm: &Mm,
    vma: &VmaRange,
    exact: bool,
    known: &RunSet,
    mut sets: OutputSets<'_>,
) -> Result {
    let mut runs = [RawRun { start: 0, pages: 0 }; RUNS];
    if let Some(all) = Run::new(vma.start / Mm::PAGE, (vma.end - vma.start) / Mm::PAGE) {
        known.within(all).try_for_each(|part| sets.pages.insert(part))?;
    }
    let mut at = vma.start;
    while at < vma.end {
        let (count, next) = mm.populated(at, vma.end, &mut runs)?;
        for run in runs.iter().take(count) {
            let Some(run) = Run::new(run.start / Mm::PAGE, run.pages) else {
                continue;
            };
            for part in known.missing_of(run)? {
                add_present(mm, part, exact, &mut sets)?;
            }
        }
        if next <= at {
            return Err(Errno::EIO);
        }
        at = next;
    }
    Ok(())
}

/// Adds the present pages of `run`, or all its pages if `exact` is false.
fn add_present(mm: &Mm, run: Run, exact: bool, sets: &mut OutputSets<'_>) -> Result {
    let mut first = run.first();
    while first < run.end() {
        // Stop at each huge page boundary, so that a huge page is examined in one call.
        let pages = (run.end() - first).min(HUGE_PAGES - first % HUGE_PAGES);
        let present = mm.anon_pages(first * Mm::PAGE, pages)?;
        let is_listed = |at: &u64| !exact || present.contains(*at);
        let mut at = 0;
        while let Some(from) = (at..pages).find(is_listed) {
            let count = (from..pages).take_while(is_listed).count() as u64;
            if let Some(part) = Run::new(first + from, count) {
                sets.pages.insert(part)?;
            }
            at = from + count;
        }
        if let (HUGE_PAGES, Some(huge)) = (present.huge_count(), Run::new(first / HUGE_PAGES, 1)) {
            sets.huge.insert(huge)?;
        }
        first += pages;
    }
    Ok(())
}
