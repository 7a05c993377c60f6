//! The loader for images. When a restore helper executes an image, this module turns it into the
//! migrating process: it opens the mapped files, rebuilds the address space and starts the
//! restorer. Later it applies the changes that the freeze image carries.

use alloc::{boxed::Box, sync::Arc, vec::Vec};
use core::ops::Range;

use ckpt::{
    manifest::Memory,
    object::{
        fs::Inode,
        vma::{MappedFile, Vma, VmaKind, Writers},
    },
    FreezeImage,
};
use kapi::{
    alloc::{boxed, collected, shared},
    fd::file_ref::FileRef,
    fs::client,
    mm::shrinker::memcg_max_pages,
    task::{binfmt::Bprm, control_file, current::CurrentTask, MmInfo},
    Errno, Result,
};
use netproto::GlobalPid;
use sched_migrate::Step;

use super::{
    confined,
    incoming::{vfork, Incoming, Member, Phase},
    pages,
    restorer::Control,
};
use crate::{
    job::{self, list::Job},
    proc::{
        object::{
            fd::{copied, path, replaced},
            file_pages, held, layout, stores, vdso,
        },
        runtime::rpc,
        surrogate::{self, record::Record, sessions, signals::EXITED_GROUPS},
        types::outcome::restore_failure,
    },
};

const O_RDONLY: u32 = 0;
/// The path may now name a named pipe, whose open would block.
const O_NONBLOCK: u32 = 0o4000;

/// Loads an image that its restore helper has executed.
pub(crate) fn image(
    current: &CurrentTask,
    bprm: &Bprm<'_>,
    incoming: &Arc<Incoming>,
    member: &Arc<Member>,
) -> Result {
    if member.is_borrower() {
        vfork::borrow(bprm, incoming, member)?;
        set_name(current, member);
        return enter_restorer(current, bprm, incoming, member);
    }
    let memory = member.memory()?;
    note_substitute(incoming, member)?;
    note_session(incoming, member)?;
    // Do the steps that can fail before the point of no return.
    if incoming.pages() > memcg_max_pages() {
        return Err(Errno::ENOMEM);
    }
    create_segments(current, incoming, member)?;
    if member.process() == incoming.process {
        incoming.purge_address();
    }
    let exe = match memory.exe.open {
        Some(open) => incoming.open_home_file(open)?,
        None => open_program(incoming, &memory.exe.path, memory.exe.inode)?,
    };
    let files = open_mapped(incoming, memory)?;
    if incoming.is_confined() {
        confined::check_mapped(current, member.manifest.creds.user.fs, &exe, &files)?;
    }
    let info = mm_info(memory)?;
    let format = bprm.current_format();
    // The process must not be dumpable until it has its own credentials.
    bprm.set_nondumpable();
    bprm.begin(member.manifest.task.personality)?;
    bprm.restore_format(&format);
    let made = build_address_space(current, member, memory, (&exe, &files, &info))
        .and_then(|()| pages::insert(current, incoming, member))
        .map(|()| {
            incoming.note_progress();
            let is_cancelled = || incoming.phase() != Phase::Restore;
            file_pages::read_ahead(current, memory, &files, incoming.began_ns, is_cancelled);
        })
        .and_then(|()| enter_restorer(current, bprm, incoming, member));
    match (made, incoming.surrogate_of(member)) {
        (Err(errno), Some(record)) => back_to_surrogate(current, bprm, incoming, record, errno),
        (made, _) => made,
    }
}

/// An orphan that returns home cannot enter the session of its group, and gets a new group in its
/// place. The guard translates the IDs of that, as it does on other nodes.
#[inline(never)]
fn note_substitute(incoming: &Incoming, member: &Member) -> Result {
    let (subject, process) = (&member.manifest.subject, member.process());
    let is_new = process == incoming.process || subject.is_group_leaderless;
    let returns = |job: &Job| job.balance && !job.is_away() && !job.is_relocating();
    if subject.parent_pid != ckpt::tree::INIT
        || subject.group_pid == process.pid
        || !is_new
        || !job::lock()?.jobs.get(process.job).is_ok_and(returns)
    {
        return Ok(());
    }
    let group = member.task()?.group();
    // Without its source, the move is about to fail.
    if let Ok(ids) = rpc::query_ids(incoming.source, process) {
        job::lock()?[&EXITED_GROUPS].add(process, group, Some(ids));
    }
    Ok(())
}

/// Asks the source for the session of a group that arrives in the init's.
#[inline(never)]
fn note_session(incoming: &Incoming, member: &Member) -> Result {
    let (subject, process, task) = (&member.manifest.subject, member.process(), member.task()?);
    let starts_group = subject.group_pid == process.pid || subject.is_group_leaderless;
    let is_moved = |job: &Job| job.balance && !job.is_relocating();
    if !starts_group
        || !sessions::is_in_substitute(&task)
        || incoming.checkpoint.is_some()
        || !job::lock()?.jobs.get(process.job).is_ok_and(is_moved)
    {
        return Ok(());
    }
    // Without its source, the move is about to fail.
    let Ok(ids) = rpc::query_ids(incoming.source, process) else { return Ok(()) };
    sessions::note(GlobalPid::new(process.job.0, task.group()), ids.session.get())
}

/// Creates the shared memory of the tree, if this is its root.
fn create_segments(current: &CurrentTask, incoming: &Incoming, member: &Member) -> Result {
    if member.process() == incoming.process {
        let made = collected(member.memory()?.process_state.segments.iter().map(|bytes| {
            let segment = current.create_segment(bytes.len())?;
            segment.write_segment(0, bytes).map(|()| segment)
        }))?;
        *incoming.segments.lock() = made;
    }
    member.progress.lock().has_segments = true;
    member.wake.wake_all();
    Ok(())
}

/// The file behind a mapping that cannot be reopened by path.
fn without_path(incoming: &Incoming, vma: &Vma) -> Result<Option<FileRef>> {
    match vma.kind {
        VmaKind::Segment { segment, .. } => {
            let root = incoming.root();
            incoming.wait(&root.wake, || root.progress.lock().has_segments)?;
            incoming.segments.lock().get(segment as usize).cloned().map(Some).ok_or(Errno::EINVAL)
        }
        VmaKind::Held { file, writers, .. } => {
            let file = incoming.open_home_file(file)?;
            if let (Writers::Uncached, Some(ops)) = (writers, file.uncached_ops()) {
                ops.uncache()?;
            }
            // A lock that belongs to the open file would not be on the new one.
            let is_local = client::open_of(&file).is_none() && file.info().nameless == 0;
            let reopens = writers == Writers::Contested && is_local && file.locks_of(1).is_empty();
            if reopens {
                file.reopen().map(Some)
            } else {
                Ok(Some(file))
            }
        }
        _ => Ok(None),
    }
}

#[inline(never)]
fn build_address_space(
    current: &CurrentTask,
    member: &Member,
    memory: &Memory,
    (exe, files, info): (&FileRef, &[Option<FileRef>], &MmInfo),
) -> Result {
    layout::map_all(current, memory, files)?;
    current.set_mm_info(info);
    current.set_exe(exe)?;
    set_name(current, member);
    Ok(())
}

fn set_name(current: &CurrentTask, member: &Member) {
    let mut comm = [0; 16];
    let name = &member.manifest.task.comm;
    comm[..name.len()].copy_from_slice(name);
    current.set_comm(&comm);
}

/// Turns the helper back into the surrogate after an error past the exec's point of no return. The
/// kernel would otherwise kill the task, and with it the body on the other node.
#[inline(never)]
fn back_to_surrogate(
    current: &CurrentTask,
    bprm: &Bprm<'_>,
    incoming: &Incoming,
    record: &Arc<Record>,
    errno: Errno,
) -> Result {
    let fd = surrogate::prepare(current, record, &[])?;
    let stub = record.state.lock().stub.ok_or(Errno::EIO)?;
    bprm.start(stub.code, u64::from(fd), stub.data)?;
    log::warn!("{}: cannot rebuild the address space: {errno}", incoming.process);
    incoming.report(Err(restore_failure(Step::Layout, errno)));
    incoming.forget_helper(incoming.root());
    Ok(())
}

/// Opens the executable or a mapped file.
fn open_program(incoming: &Incoming, name: &[u8], inode: Inode) -> Result<FileRef> {
    open_same(name, inode).or_else(|errno| {
        let held = incoming.is_returning().then(|| held::find(incoming.process.job, name, inode));
        Ok(held.and_then(Result::ok).ok_or(errno)?.open_internal()?.as_file_ref().clone())
    })
}

/// Opens a file with the helper's credentials, which are those of the process, and checks that it
/// is the file that the source had.
fn open_same(name: &[u8], inode: Inode) -> Result<FileRef> {
    if let Some(file) = copied::open_provided(name, inode, O_RDONLY, None)? {
        return Ok(file);
    }
    let file = replaced::open(name, inode, |path| FileRef::open(path, O_RDONLY | O_NONBLOCK))?;
    if !path::is_same(&file, inode)? {
        log::warn!("cannot map {}: the path now names another file", name.escape_ascii());
        return Err(Errno::ESTALE);
    }
    Ok(file)
}

fn open_mapped(incoming: &Incoming, memory: &Memory) -> Result<Vec<Option<FileRef>>> {
    let mut files: Vec<Option<FileRef>> = Vec::new();
    files.try_reserve_exact(memory.vmas.0.len())?;
    let mut last: Option<(&MappedFile, FileRef)> = None;
    for vma in &memory.vmas.0 {
        incoming.note_progress();
        let (VmaKind::FilePrivate(mapped) | VmaKind::FileShared(mapped)) = &vma.kind else {
            files.push(without_path(incoming, vma)?);
            continue;
        };
        if let Some(how) = mapped.reopen {
            files.push(Some(copied::open_mapped(&incoming.adopted, mapped, how)?));
            continue;
        }
        if let Some(open) = mapped.open {
            files.push(Some(incoming.open_home_file(open)?));
            continue;
        }
        let file = match &last {
            Some((it, file)) if it.path == mapped.path && it.inode == mapped.inode => file.clone(),
            _ => open_program(incoming, &mapped.path, mapped.inode)?,
        };
        last = Some((mapped, file.clone()));
        files.push(Some(file));
    }
    Ok(files)
}

/// Leaves out the arguments and the environment: see [`show_arguments`].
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

/// Tells the kernel where the arguments and the environment are. This must follow [`apply`].
///
/// From then on, any user can touch those pages by reading `/proc/PID/cmdline`. Before they are
/// inserted, that would put the zero page in their place. Before the freeze, it would wait for the
/// source with the mmap lock held, while the source waits for a restore that needs that lock.
#[inline(never)]
pub(crate) fn show_arguments(current: &CurrentTask, memory: &Memory, part: &FreezeImage) -> Result {
    let (mm, mut info) = (&memory.mm, mm_info(memory)?);
    (info.arg_start, info.arg_end) = (mm.arg_start, mm.arg_end);
    (info.env_start, info.env_end) = (mm.env_start, mm.env_end);
    info.brk = part.change.brk;
    current.set_mm_info(&info);
    Ok(())
}

fn enter_restorer(
    current: &CurrentTask,
    bprm: &Bprm<'_>,
    incoming: &Arc<Incoming>,
    member: &Arc<Member>,
) -> Result {
    let (memory, mut lists) = (member.memory()?, member.lists.lock());
    let Range { start, end } = vdso::restore(current, &incoming.root().manifest, memory)?;
    // Reserve the vDSO's range, so that the restorer is not mapped there.
    if end > start {
        layout::reserve(current, start, end)?;
    }
    lists.prepare(current, &member.manifest, memory, start)?;
    if end > start {
        current.unmap(start, end - start)?;
    }
    // The lists rely on this being the only descriptor: see `ckpt::calls::FIRST_FREE_FD`.
    current.close_all();
    lists.fd = control_file::open(current, shared(Control(incoming.clone(), member.clone()))?, 0)?;
    let entry = lists.entry(0)?;
    incoming.lend_capability(current)?;
    bprm.start(entry.code, u64::from(lists.fd), entry.data)
}

/// Applies the freeze image's changes to the layout, and what belongs to the tree as a whole.
#[inline(never)]
pub(crate) fn apply(
    current: &CurrentTask,
    incoming: &Incoming,
    member: &Member,
    part: &FreezeImage,
) -> Result {
    let memory = member.memory()?;
    *member.stored.lock() = stores::invalidate(&incoming.adopted, memory)?;
    for span in &part.change.unmap {
        current.unmap(span.start, span.end - span.start)?;
    }
    for vma in &part.change.map {
        layout::map(current, vma, None)?;
    }
    if part.change.brk != memory.mm.brk {
        let mut info = mm_info(memory)?;
        info.brk = part.change.brk;
        current.set_mm_info(&info);
    }
    if incoming.checkpoint.is_none() {
        pages::insert_changed(current, incoming, member, part)?;
        incoming.note_progress();
        pages::fetch_hot(incoming, member, part);
    }
    for page in &part.contents.segments {
        let segment = incoming.segments.lock().get(page.of as usize).cloned();
        segment.ok_or(Errno::EINVAL)?.write_segment(page.offset, &page.bytes)?;
    }
    // Closing such a connection again leaves it to the kernel to send the rest.
    for orphan in part.contents.orphans.iter().flatten() {
        job::address_of(incoming.process.job).ok_or(Errno::EINVAL)?.restore(orphan)?;
    }
    Ok(())
}
