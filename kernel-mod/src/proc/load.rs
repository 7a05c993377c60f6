//! Laying out the address space of a process on its way in.

use alloc::{boxed::Box, sync::Arc, vec::Vec};

use ckpt::{
    manifest::Memory,
    object::{
        fs::Inode,
        pagemap::{PageRange, Pagemap, Piece},
        vma::{Vma, VmaFlags, VmaKind},
    },
    Final,
};
use kapi::{
    alloc::{boxed, collected, shared},
    binfmt::Bprm,
    ctl,
    fileref::FileRef,
    mm::Mm,
    own::Own,
    shrinker::group_pages_max,
    task::MmInfo,
    vm, Errno, Result,
};
use netproto::FileId;
use sched_migrate::Step;

use super::{
    files,
    incoming::{failure, Incoming, Member},
    record::Record,
    restorer::Control,
    surrogate,
};
use crate::{
    port::{file::take_over, net},
    postcopy::space::Target,
};

const PROT_READ: u64 = 1;
const PROT_WRITE: u64 = 2;
const PROT_EXEC: u64 = 4;
const MAP_SHARED: u64 = 1;
const MAP_PRIVATE: u64 = 2;
const MAP_ANONYMOUS: u64 = 0x20;
const MAP_GROWSDOWN: u64 = 0x100;
const MAP_NORESERVE: u64 = 0x4000;
const O_RDONLY: u32 = 0;
/// What took a file's name may be a pipe, whose opening waits.
const O_NONBLOCK: u32 = 0o4000;
const PAGE_LEN: u64 = 4096;

/// The exec of an image by its helper.
pub(crate) fn image(
    own: &Own,
    bprm: &Bprm<'_>,
    incoming: &Arc<Incoming>,
    member: &Arc<Member>,
) -> Result {
    let memory = member.memory()?;
    // What can fail without harm comes first.
    if incoming.pages() > group_pages_max() {
        return Err(Errno::ENOMEM);
    }
    share(own, incoming, member)?;
    let exe = open_same(&memory.exe.path, memory.exe.inode)?;
    let files = open_mapped(incoming, memory)?;
    let info = mm_info(memory)?;
    let format = bprm.format_now();
    // Not before it has its own rights; and then as it was.
    bprm.hide();
    bprm.begin(member.manifest.task.personality)?;
    bprm.keep_format(&format);
    let made = make(own, member, memory, (&exe, &files, &info))
        .and_then(|()| enter_restorer(own, bprm, incoming, member));
    match (made, incoming.surrogate_of(member)) {
        (Err(errno), Some(record)) => back_to_surrogate(own, bprm, incoming, record, errno),
        (made, _) => made,
    }
}

/// Lets later members have its files, and the shared memory that the head makes.
fn share(own: &Own, incoming: &Incoming, member: &Member) -> Result {
    if member.process() == incoming.process {
        let made = collected(member.memory()?.belongings.segments.iter().map(|bytes| {
            let segment = own.make_segment(bytes.len())?;
            segment.write_segment(0, bytes).map(|()| segment)
        }))?;
        *incoming.segments.lock() = made;
    }
    member.progress.lock().has_files = true;
    member.wake.wake_all();
    Ok(())
}

/// What a mapping maps that no path leads to.
fn without_path(incoming: &Incoming, vma: &Vma) -> Result<Option<FileRef>> {
    match vma.kind {
        VmaKind::Segment { segment, .. } => {
            incoming.wait_for_files(incoming.head())?;
            incoming.segments.lock().get(segment as usize).cloned().map(Some).ok_or(Errno::EINVAL)
        }
        // Opened anew, so that the source learns of one more writer.
        VmaKind::Held { file, .. } => {
            let own = net::own_slot().ok_or(Errno::ENOTCONN)?;
            take_over(own, FileId(file), 0)?.open_again().map(Some)
        }
        _ => Ok(None),
    }
}

#[inline(never)]
fn make(
    own: &Own,
    member: &Member,
    memory: &Memory,
    (exe, files, info): (&FileRef, &[Option<FileRef>], &MmInfo),
) -> Result {
    lay_out(own, memory, files)?;
    own.set_mm_info(info);
    own.set_exe(exe)?;
    let mut comm = [0; 16];
    let name = &member.manifest.task.comm;
    comm[..name.len()].copy_from_slice(name);
    own.set_comm(&comm);
    insert(member, memory, &memory.pagemap)
}

/// Past the point of no return an error would end the task, and with it the body elsewhere.
#[inline(never)]
fn back_to_surrogate(
    own: &Own,
    bprm: &Bprm<'_>,
    incoming: &Incoming,
    record: &Arc<Record>,
    errno: Errno,
) -> Result {
    let fd = surrogate::prepare(own, record, &[])?;
    let stub = record.state.lock().stub.ok_or(Errno::EIO)?;
    bprm.start(stub.code, u64::from(fd), stub.data)?;
    log::warn!("{}: image: {errno}", incoming.process);
    incoming.tell(Err(failure(Step::Layout, errno)));
    incoming.forget_helper(incoming.head());
    Ok(())
}

/// Opens a file with the helper's rights, which are the process's, if it still is the one that the
/// source had.
fn open_same(path: &[u8], inode: Inode) -> Result<FileRef> {
    let file = FileRef::open(path, O_RDONLY | O_NONBLOCK)?;
    if !files::inode(&file)?.is_same(inode) {
        log::warn!("{}: another file by now", path.escape_ascii());
        return Err(Errno::ESTALE);
    }
    Ok(file)
}

fn open_mapped(incoming: &Incoming, memory: &Memory) -> Result<Vec<Option<FileRef>>> {
    let mut files: Vec<Option<FileRef>> = Vec::new();
    files.try_reserve_exact(memory.vmas.0.len())?;
    let mut last: Option<(&[u8], FileRef)> = None;
    for vma in &memory.vmas.0 {
        let (VmaKind::FilePrivate(mapped) | VmaKind::FileShared(mapped)) = &vma.kind else {
            files.push(without_path(incoming, vma)?);
            continue;
        };
        let file = match &last {
            Some((path, file)) if *path == mapped.path.as_slice() => file.clone(),
            _ => open_same(&mapped.path, mapped.inode)?,
        };
        last = Some((mapped.path.as_slice(), file.clone()));
        files.push(Some(file));
    }
    Ok(files)
}

fn lay_out(own: &Own, memory: &Memory, files: &[Option<FileRef>]) -> Result {
    let all = || memory.vmas.0.iter().zip(files);
    // Those with hints first: only one that is alone, or beside one with others, stays by itself.
    for (vma, file) in all().filter(|(vma, _)| hints(vma) != 0) {
        map(own, vma, file.as_ref())?;
        if vma.kind != VmaKind::Special {
            own.hint(vma.start, vma.end, hints(vma))?;
        }
    }
    for (vma, file) in all().filter(|(vma, _)| hints(vma) == 0) {
        map(own, vma, file.as_ref())?;
    }
    Ok(())
}

/// What a program asked for by `madvise`. Merging of equal pages can't be asked for again from
/// here, and nobody can tell.
fn hints(vma: &Vma) -> u64 {
    let bits = [
        (VmaFlags::DONTFORK, vm::DONTCOPY),
        (VmaFlags::DONTDUMP, vm::DONTDUMP),
        (VmaFlags::WIPEONFORK, vm::WIPEONFORK),
        (VmaFlags::SEQUENTIAL, vm::SEQ_READ),
        (VmaFlags::RANDOM, vm::RAND_READ),
        (VmaFlags::HUGEPAGE, vm::HUGEPAGE),
        (VmaFlags::NOHUGEPAGE, vm::NOHUGEPAGE),
    ];
    bits.iter().filter(|(flag, _)| vma.flags.contains(*flag)).fold(0, |all, (_, bit)| all | bit)
}

fn map(own: &Own, vma: &Vma, file: Option<&FileRef>) -> Result {
    let bit = |flag, value| if vma.flags.contains(flag) { value } else { 0 };
    let prot = bit(VmaFlags::READ, PROT_READ)
        | bit(VmaFlags::WRITE, PROT_WRITE)
        | bit(VmaFlags::EXEC, PROT_EXEC);
    let reserve = bit(VmaFlags::NORESERVE, MAP_NORESERVE);
    let (flags, page_offset) = match &vma.kind {
        VmaKind::Special => return Ok(()),
        VmaKind::Anon | VmaKind::Stack => {
            (MAP_PRIVATE | MAP_ANONYMOUS | bit(VmaFlags::GROWSDOWN, MAP_GROWSDOWN), 0)
        }
        VmaKind::FilePrivate(mapped) => (MAP_PRIVATE, mapped.page_offset),
        VmaKind::FileShared(mapped) => (MAP_SHARED, mapped.page_offset),
        VmaKind::Segment { page_offset, .. } | VmaKind::Held { page_offset, .. } => {
            (MAP_SHARED, *page_offset)
        }
    };
    let file = file.map(|file| (file, page_offset));
    own.map(vma.start, vma.end - vma.start, prot, flags | reserve, file)
}

#[inline(never)]
fn mm_info(memory: &Memory) -> Result<Box<MmInfo>> {
    let mm = &memory.mm;
    let mut info = boxed(MmInfo {
        start_code: mm.start_code,
        end_code: mm.end_code,
        start_data: mm.start_data,
        end_data: mm.end_data,
        start_brk: mm.start_brk,
        brk: mm.brk,
        start_stack: mm.start_stack,
        arg_start: mm.arg_start,
        arg_end: mm.arg_end,
        env_start: mm.env_start,
        env_end: mm.env_end,
        mmap_base: mm.mmap_base,
        mmap_legacy_base: mm.mmap_base,
        ..MmInfo::default()
    })?;
    for (to, from) in info.auxv.iter_mut().zip(mm.auxv.chunks_exact(8)) {
        *to = from.first_chunk().map_or(0, |word| u64::from_ne_bytes(*word));
        info.auxv_count += 1;
    }
    Ok(info)
}

/// Puts the pages that live at the source in their places, mapping by mapping.
fn insert(member: &Member, memory: &Memory, pagemap: &Pagemap) -> Result {
    let mm = Mm::current().ok_or(Errno::EINVAL)?;
    let space = member.space.lock();
    let Some(space) = space.as_ref() else {
        return if pagemap.pages() == 0 { Ok(()) } else { Err(Errno::EINVAL) };
    };
    for vma in memory.vmas.0.iter().filter(|vma| vma.has_pagemap()) {
        for range in pagemap.within(vma.start / PAGE_LEN, vma.end / PAGE_LEN) {
            if vma.is_anon() {
                insert_anon(space, &mm, pagemap, range)?;
            } else {
                space.replace(&mm, range.start * PAGE_LEN, range.count)?;
            }
        }
    }
    Ok(())
}

fn enter_restorer(
    own: &Own,
    bprm: &Bprm<'_>,
    incoming: &Arc<Incoming>,
    member: &Arc<Member>,
) -> Result {
    let (memory, mut lists) = (member.memory()?, member.lists.lock());
    let (start, end) = (memory.mm.vdso_start, memory.mm.vdso_end);
    // So that the restorer does not lie where the vDSO goes.
    if end > start {
        own.map(start, end - start, 0, MAP_PRIVATE | MAP_ANONYMOUS | MAP_NORESERVE, None)?;
    }
    lists.prepare(own, &member.manifest, memory)?;
    if end > start {
        own.unmap(start, end - start)?;
    }
    lists.fd = ctl::open(own, shared(Control(incoming.clone(), member.clone()))?, 0)?;
    let entry = lists.entry(0)?;
    incoming.lend(own)?;
    bprm.start(entry.code, u64::from(lists.fd), entry.data)
}

/// Puts in what changed in the layout between the manifest and the freeze, positions and contents.
#[inline(never)]
pub(crate) fn apply(own: &Own, incoming: &Incoming, member: &Member, part: &Final) -> Result {
    let memory = member.memory()?;
    for span in &part.change.unmap {
        own.unmap(span.start, span.end - span.start)?;
    }
    for vma in &part.change.map {
        map(own, vma, None)?;
    }
    if part.change.brk != memory.mm.brk {
        let mut info = mm_info(memory)?;
        info.brk = part.change.brk;
        own.set_mm_info(&info);
    }
    insert_changed(member, memory, part)?;
    for page in &part.contents.segments {
        let segment = incoming.segments.lock().get(page.of as usize).cloned();
        segment.ok_or(Errno::EINVAL)?.write_segment(page.offset, &page.bytes)?;
    }
    apply_files(own, member, part)
}

fn apply_files(own: &Own, member: &Member, part: &Final) -> Result {
    let files = &member.manifest.files;
    let file = |group| FileRef::of_fd(files.number_of(group).ok_or(Errno::EBADF)? as i32);
    for position in &part.positions.0 {
        let file = file(position.group)?;
        file.set_flags(position.flags);
        // What can't be positioned has no position to lose.
        let _ = file.seek(position.position);
    }
    for (group, kind) in (0..).zip(&files.descriptions) {
        if let FileKind::Pipe { flags, .. } | FileKind::PipeEnd { flags, .. } = kind {
            file(group)?.restore_pipe_end(*flags);
        }
    }
    for pipe in part.contents.pipes.iter().filter(|pipe| !pipe.bytes.is_empty()) {
        file(pipe.of)?.fill_pipe(&pipe.bytes)?;
    }
    files.fds.iter().filter(|fd| fd.cloexec).for_each(|fd| own.set_cloexec(fd.fd));
    Ok(())
}

/// Huge pages as such, as far as that can be.
fn insert_anon(space: &Target, mm: &Mm, pagemap: &Pagemap, range: PageRange) -> Result {
    for Piece { range, huge } in pagemap.pieces(range) {
        if huge {
            space.insert_huge(mm, range.start * PAGE_LEN, range.count)?;
        } else {
            space.insert(mm, range.start * PAGE_LEN, range.count)?;
        }
    }
    Ok(())
}

fn insert_changed(member: &Member, memory: &Memory, part: &Final) -> Result {
    let mm = Mm::current().ok_or(Errno::EINVAL)?;
    let space = member.space.lock();
    let Some(space) = space.as_ref() else {
        return if part.pagemap.pages() == 0 { Ok(()) } else { Err(Errno::EINVAL) };
    };
    for range in part.pagemap.ranges() {
        insert_range(space, &mm, memory, &part.pagemap, *range)?;
    }
    Ok(())
}

/// Part by part, as the mappings of the manifest lie; what is between them was mapped since.
fn insert_range(
    space: &Target,
    mm: &Mm,
    memory: &Memory,
    pagemap: &Pagemap,
    range: PageRange,
) -> Result {
    let (mut at, end) = (range.start, range.end());
    while at < end {
        let index = memory.vmas.0.partition_point(|vma| vma.end / PAGE_LEN <= at);
        let vma = memory.vmas.0.get(index);
        let covered = vma.filter(|vma| vma.start / PAGE_LEN <= at);
        let edge = match (covered, vma) {
            (Some(vma), _) => vma.end / PAGE_LEN,
            (None, Some(next)) => next.start / PAGE_LEN,
            (None, None) => end,
        };
        let stop = edge.min(end);
        let file = covered.is_some_and(|vma| matches!(vma.kind, VmaKind::FilePrivate(_)));
        if file {
            space.replace(mm, at * PAGE_LEN, stop - at)?;
        } else {
            let range = PageRange { start: at, count: stop - at };
            insert_anon(space, mm, pagemap, range)?;
        }
        at = stop;
    }
    Ok(())
}
