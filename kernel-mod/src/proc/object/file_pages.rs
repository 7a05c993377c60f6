//! Reads the pages that a process uses of its program and libraries into the target's page cache
//! before the freeze, and maps them.
//!
//! The resumed process would otherwise wait for each file that it touches, and for the readahead
//! around each fault. A server's clients would notice that far more than the downtime.

use ckpt::{
    manifest::Memory,
    object::{
        file_pages::{FilePages, RANGES_MAX},
        pagemap::PageRange,
        vma::{Vma, VmaKind},
    },
};
use kapi::{
    clock,
    fd::file_ref::FileRef,
    fs::client,
    mm::{vm_flags, Mm},
    task::{current::CurrentTask, Mapping},
    thread::fatal_signal_pending,
    Result,
};
use sched_migrate::{table::Table, Timing};
use vm_remote::limits::HUGE_PAGES;

use crate::{net, proc::types::process::ProcessSnapshot};

/// The most address space that is examined for a process.
const EXAMINED_MAX: u64 = 1 << 30;
/// The most pages that are listed for a process: 64 MiB.
const PAGES_MAX: u64 = 16_384;
/// The pages of one read, between which the time is checked.
const READ_PAGES: u64 = 60;

/// Lists the pages that a running process has mapped from the files whose code it executes.
#[inline(never)]
pub(crate) fn list(snapshot: &ProcessSnapshot) -> Result<FilePages> {
    let inode = |it: &Mapping| it.file.as_ref().map(FileRef::inode_identity);
    let mut code = Table::new();
    for inode in
        snapshot.mappings.iter().filter(|it| it.flags & vm_flags::EXEC != 0).filter_map(inode)
    {
        code.insert(inode, ())?;
    }
    let is_code = |it: &&Mapping| inode(it).is_some_and(|inode| code.get(inode).is_some());
    let (mut list, mut room, mut unexamined) = (FilePages::default(), PAGES_MAX, EXAMINED_MAX);
    for mapping in snapshot.mappings.iter().filter(is_code) {
        let Some(left) = unexamined.checked_sub(mapping.end - mapping.start) else { continue };
        unexamined = left;
        let end = mapping.end / Mm::PAGE;
        for first in (mapping.start / Mm::PAGE..end).step_by(HUGE_PAGES as usize) {
            let count = HUGE_PAGES.min(end - first);
            let mapped = snapshot.mm.file_pages(first * Mm::PAGE, count)?;
            for page in (0..count).filter(|at| mapped.contains(*at)).map(|at| first + at) {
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

/// The snapshot of a running process can have overlapping mappings, whose pages are added only
/// once.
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

/// Reads the listed pages. `files` has an entry for each mapping, and has been mapped, which
/// discards pages from before the last recall.
///
/// The process still runs, whereas it would wait for each page that is left out. The reading may
/// therefore go on until half of the time for the restore, which began at `began_ns`, is over.
///
/// Only leased files are read. The home finds stores to any other file by polling, so the process
/// could resume with older data than it had already seen on the source.
#[inline(never)]
pub(crate) fn read_ahead(
    current: &CurrentTask,
    memory: &Memory,
    files: &[Option<FileRef>],
    began_ns: u64,
    is_cancelled: impl Fn() -> bool,
) {
    let end_ns = began_ns + Timing::standard().scaled(net::timescale()).restore.over(2).as_ns();
    let is_over = || clock::now_ns() > end_ns || fatal_signal_pending() || is_cancelled();
    let mut room = PAGES_MAX;
    for (index, range) in memory.file_pages.in_files(&memory.vmas) {
        let Some(Some(file)) = files.get(index) else { continue };
        let Some(open) = client::open_of(file) else { continue };
        for first in (range.start..range.end()).step_by(READ_PAGES as usize) {
            let (count, lease) = (READ_PAGES.min(range.end() - first), open.lease());
            if room < count || is_over() {
                return;
            }
            if lease == 0 {
                break;
            }
            room -= count;
            file.read_ahead(first.saturating_mul(Mm::PAGE), count * Mm::PAGE);
            map(current, memory, index, PageRange { start: first, count });
            if open.lease() != lease {
                open.invalidate();
            }
        }
    }
}

/// Enters pages of a file into the page tables of the mapping `index`, if that is private.
fn map(current: &CurrentTask, memory: &Memory, index: usize, range: PageRange) {
    let Some(Vma { start, kind: VmaKind::FilePrivate(file), .. }) = memory.vmas.0.get(index) else {
        return;
    };
    let first = start / Mm::PAGE + (range.start - file.page_offset);
    // A page of a running process can be in both lists, and a remote one must not be touched yet.
    if memory.pagemap.within(first, first + range.count).next().is_none() {
        current.prefault(first * Mm::PAGE, range.count * Mm::PAGE);
    }
}
