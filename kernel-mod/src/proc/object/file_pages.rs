//! Reads the code and data that a process uses into the target's page cache before the freeze.
//!
//! The resumed process would otherwise wait for each file that it touches, and for the readahead
//! around each fault. A server's clients would notice that far more than the downtime.

use core::time::Duration;

use ckpt::{
    manifest::Memory,
    object::{
        file_pages::{FilePages, RANGES_MAX},
        pagemap::PageRange,
    },
};
use kapi::{clock, fileref::FileRef, mm::Mm, thread::fatal_signal_pending, vm, Result};
use vm_remote::limits::HUGE_PAGES;

use crate::{port::net, proc::inspect::survey::Survey};

/// The most address space of one mapping that is examined. A larger one holds data of which the
/// target could read only a small part in time.
const MAPPING_LEN_MAX: u64 = 256 << 20;
/// The most pages that are listed for a process: 64 MiB.
const PAGES_MAX: u64 = 16_384;
/// No read is started after this time, multiplied by the time scale. It must leave a slow link
/// enough of `Timing::restore`.
const TIME_MAX: Duration = Duration::from_secs(1);
/// The pages of one read, between which the time is checked.
const READ_PAGES: u64 = 60;

/// Lists the pages that a running process has mapped from files that it cannot store to.
#[inline(never)]
pub(crate) fn list(survey: &Survey) -> Result<FilePages> {
    let (mut list, mut room) = (FilePages::default(), PAGES_MAX);
    let of_files = survey.mappings.iter().filter(|it| {
        it.file.is_some() && it.flags & vm::SHARED == 0 && it.end - it.start <= MAPPING_LEN_MAX
    });
    for mapping in of_files {
        let end = mapping.end / Mm::PAGE;
        for first in (mapping.start / Mm::PAGE..end).step_by(HUGE_PAGES as usize) {
            let count = HUGE_PAGES.min(end - first);
            let mapped = survey.mm.file_pages(first * Mm::PAGE, count)?;
            for page in (0..count).filter(|at| mapped.has(*at)).map(|at| first + at) {
                if room == 0 || list.0.len() == RANGES_MAX {
                    return Ok(list);
                }
                room -= 1;
                add(&mut list, page)?;
            }
        }
    }
    Ok(list)
}

/// The survey of a running process can have overlapping mappings, whose pages are added only once.
fn add(list: &mut FilePages, page: u64) -> Result {
    match list.0.last_mut() {
        Some(last) if page <= last.end() => last.count += u64::from(page == last.end()),
        _ => {
            list.0.try_reserve(1)?;
            list.0.push(PageRange { start: page, count: 1 });
        }
    }
    Ok(())
}

/// Reads the listed pages, as far as the time allows. `files` has an entry for each mapping.
#[inline(never)]
pub(crate) fn read_ahead(memory: &Memory, files: &[Option<FileRef>]) {
    let end_ns = clock::now_ns() + (TIME_MAX * net::timescale()).as_nanos() as u64;
    let mut room = PAGES_MAX;
    for (index, range) in memory.file_pages.in_files(&memory.vmas) {
        let Some(Some(file)) = files.get(index) else { continue };
        for first in (range.start..range.end()).step_by(READ_PAGES as usize) {
            let count = READ_PAGES.min(range.end() - first);
            if room < count || clock::now_ns() > end_ns || fatal_signal_pending() {
                return;
            }
            room -= count;
            file.read_ahead(first.saturating_mul(Mm::PAGE), count * Mm::PAGE);
        }
    }
}
