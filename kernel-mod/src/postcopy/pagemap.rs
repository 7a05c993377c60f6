//! Builds the pagemap: the list of private pages that a process image has in place of their data.
//!
//! Omitting a populated page would lose its data. Listing a hole keeps the content right, but the
//! target counts it in its admission and fills it with a page of zeros. Neighbouring runs are
//! therefore never joined, however many there are.

use kapi::{
    mm::{Mm, Run as RawRun, VmaBacking, VmaRange},
    thread::{cond_resched, fatal_signal_pending},
    Errno, Result,
};
use vm_remote::{
    limits::HUGE_PAGES,
    run::{merged, Run, RunSet},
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
    let mut at = 0;
    while let Some(vma) = mm.find_vma(at)? {
        let Pagemap { anon, written, huge } = &mut pagemap;
        match vma.kind {
            VmaBacking::Anon => add_mapping(mm, &vma, known, anon, huge)?,
            VmaBacking::FileCow => add_mapping(mm, &vma, known, written, huge)?,
            VmaBacking::FileClean | VmaBacking::Special => (),
        }
        at = vma.end;
        if fatal_signal_pending() {
            return Err(Errno::EINTR);
        }
    }
    Ok(pagemap)
}

fn add_mapping(
    mm: &Mm,
    vma: &VmaRange,
    known: &RunSet,
    pages: &mut RunSet,
    huge: &mut RunSet,
) -> Result {
    let Some(all) = Run::new(vma.start / Mm::PAGE, (vma.end - vma.start) / Mm::PAGE) else {
        return Ok(());
    };
    let (mut runs, mut found) = ([RawRun { start: 0, pages: 0 }; RUNS], RunSet::new());
    let mut at = vma.start;
    while at < vma.end {
        let (count, next) = mm.populated(at, vma.end, &mut runs)?;
        let populated = runs.iter().take(count);
        let populated = populated.filter_map(|run| Run::new(run.start / Mm::PAGE, run.pages));
        for table in populated.flat_map(tables) {
            if known.within(table).next() != Some(table) {
                add_present(mm, table, &mut found, huge)?;
            }
        }
        if next <= at {
            return Err(Errno::EIO);
        }
        at = next;
    }
    merged(known.within(all), found.iter()).try_for_each(|run| pages.insert(run))?;
    Ok(())
}

/// Splits a run at the bounds of page tables, so that a huge page is examined in one call.
fn tables(run: Run) -> impl Iterator<Item = Run> {
    (run.first() / HUGE_PAGES..run.end().div_ceil(HUGE_PAGES)).filter_map(move |table| {
        let first = run.first().max(table * HUGE_PAGES);
        Run::new(first, run.end().min((table + 1) * HUGE_PAGES) - first)
    })
}

/// Adds the private pages of one page table, including those that are swapped out.
fn add_present(mm: &Mm, table: Run, pages: &mut RunSet, huge: &mut RunSet) -> Result {
    let (first, len) = (table.first(), table.pages());
    let present = mm.anon_pages(first * Mm::PAGE, len)?;
    let is_present = |at: &u64| present.contains(*at);
    let mut at = 0;
    while let Some(from) = (at..len).find(is_present) {
        let count = (from..len).take_while(is_present).count() as u64;
        if let Some(part) = Run::new(first + from, count) {
            pages.insert(part)?;
        }
        at = from + count;
    }
    if let (HUGE_PAGES, Some(whole)) = (present.huge_count(), Run::new(first / HUGE_PAGES, 1)) {
        huge.insert(whole)?;
    }
    cond_resched();
    Ok(())
}
