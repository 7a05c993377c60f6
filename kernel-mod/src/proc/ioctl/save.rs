//! The ioctls that take a checkpoint.

use alloc::sync::Arc;
use core::mem;

use holon_uapi::save as uapi;
use kapi::{
    alloc::shared,
    clock,
    keyed::Keyed,
    lock_class,
    mm::Mm,
    uaccess::{self, UserSlice},
    Errno, Mutex, Result,
};
use netproto::{GlobalPid, JobId};
use sched_migrate::table::Table;

use super::build_reply;
use crate::{
    base::ioctl::{must_be_zero, read_arg, OpenFile},
    job::{self, Tables},
    proc::{
        dump::memory::Snapshot,
        migrate::{
            save::{Confinement, Dumped, Freeze},
            start::Blocked,
        },
        runtime,
        types::{ids::process_of, outcome::dump_failure},
    },
};

/// The checkpoints in progress, by the ID of their open file. Their mutexes are taken before the
/// lock of the tables, and they are dropped without that lock.
static SAVES: Keyed<Table<u64, Arc<Mutex<Save>>>> = Keyed::new(Table::new());

struct Save {
    dumped: Option<Dumped>,
    freeze: Option<Freeze>,
    confinement: Option<Confinement>,
    /// With [`uapi::TRACK`], the previous snapshot, until the next one has been taken.
    previous: Option<Snapshot>,
}

fn with<T>(file: &OpenFile, work: impl FnOnce(&mut Save) -> Result<T>) -> Result<T> {
    let save = job::lock()?[&SAVES].get(file.id()).cloned().ok_or(Errno::EBADF)?;
    let mut save = save.lock_killable()?;
    work(&mut save)
}

/// [`uapi::BEGIN`].
pub(super) fn begin(file: &OpenFile, arg: u64) -> Result<u64> {
    insert(file, JobId(read_arg(arg)?), None)
}

/// [`uapi::TRACK`].
pub(super) fn track(file: &OpenFile, arg: u64) -> Result<u64> {
    let job = JobId(read_arg(arg)?);
    let dumped = match remove(file.id()) {
        Some(save) => save.lock_killable()?.dumped.take(),
        None => None,
    };
    insert(file, job, Some(dumped.and_then(|it| it.memory.into_kept()).unwrap_or_default()))
}

fn insert(file: &OpenFile, job: JobId, previous: Option<Snapshot>) -> Result<u64> {
    let confinement = Some(Confinement::new(job)?);
    let save = Save { dumped: None, freeze: None, confinement, previous };
    let save = shared(Mutex::new(lock_class!(c"holon-save"), save)?)?;
    let mut tables = job::lock()?;
    if tables[&SAVES].get(file.id()).is_some() {
        return Err(Errno::EBUSY);
    }
    tables[&SAVES].insert(file.id(), save.clone())?;
    Ok(0)
}

/// [`uapi::FREEZE`].
pub(super) fn freeze(file: &OpenFile, arg: u64) -> Result<u64> {
    let mut call: uapi::Freeze = read_arg(arg)?;
    must_be_zero(&[call.reserved, call.flags & !(uapi::FREEZE_WRITE_BACK | uapi::FREEZE_RESET)])?;
    with(file, |save| {
        let confinement = save.confinement.as_ref().filter(|_| save.dumped.is_none());
        let root = process_of(confinement.ok_or(Errno::EBUSY)?.job.0, call.pid)?;
        let blocked = try_freeze(save, root, &mut call).err();
        call.why = build_reply(&call.why, blocked)?;
        uaccess::write(arg, &call).map(|()| 0)
    })
}

#[inline(never)]
fn try_freeze(
    save: &mut Save,
    root: GlobalPid,
    call: &mut uapi::Freeze,
) -> core::result::Result<(), Blocked> {
    let resets = call.flags & uapi::FREEZE_RESET != 0;
    let freeze = Freeze::new(runtime::get().map_err(dump_failure)?, root, call.requester, resets)?;
    let dumped = match freeze.dump(call.flags & uapi::FREEZE_WRITE_BACK != 0) {
        Ok(dumped) => save.dumped.insert(dumped),
        Err(failure) => return Err(freeze.refusal(failure)),
    };
    call.manifests_len = dumped.manifests.len() as u64;
    call.freeze_image_len = dumped.freeze_image.len() as u64;
    call.memory_len = dumped.memory.estimated_len();
    call.frozen_ns = clock::now_ns().saturating_sub(dumped.began_ns);
    call.packets = freeze.packets();
    save.freeze = Some(freeze);
    Ok(())
}

/// [`uapi::IMAGES`].
pub(super) fn images(file: &OpenFile, arg: u64) -> Result<u64> {
    let buffer: uapi::Buffer = read_arg(arg)?;
    let to = UserSlice::new(buffer.address, buffer.len as usize);
    with(file, |save| {
        let dumped = save.dumped.as_mut().filter(|it| !it.manifests.is_empty());
        let Dumped { manifests, freeze_image, .. } = dumped.ok_or(Errno::EINVAL)?;
        let (manifests, freeze_image) = (mem::take(manifests), mem::take(freeze_image));
        to.write(&manifests)?;
        to.skip(manifests.len()).write(&freeze_image).map(|()| 0)
    })
}

/// [`uapi::READ`].
pub(super) fn read(file: &OpenFile, arg: u64) -> Result<u64> {
    let mut call: uapi::Read = read_arg(arg)?;
    if call.buffer.len < Mm::PAGE {
        return Err(Errno::EINVAL);
    }
    let to = UserSlice::new(call.buffer.address, call.buffer.len as usize);
    let piece = with(file, |save| save.dumped.as_mut().ok_or(Errno::EINVAL)?.memory.read(to))?;
    let Some((member, piece)) = piece else { return Ok(0) };
    (call.member, call.address) = (member as u64, piece.address);
    call.is_unchanged = piece.is_unchanged.into();
    uaccess::write(arg, &call).map(|()| piece.len as u64)
}

/// [`uapi::THAW`].
pub(super) fn thaw(file: &OpenFile, _arg: u64) -> Result<u64> {
    with(file, |save| {
        let frozen = save.dumped.as_mut().filter(|_| save.freeze.is_some());
        let memory = &mut frozen.ok_or(Errno::EINVAL)?.memory;
        // A failure frees it, because memory is probably short.
        let previous = save.previous.take();
        memory.snapshot()?;
        (save.freeze, save.confinement) = (None, None);
        if let Some(previous) = previous {
            memory.track(&previous);
        }
        Ok(0)
    })
}

/// [`uapi::LEAVE`].
pub(super) fn leave(file: &OpenFile, _arg: u64) -> Result<u64> {
    with(file, |save| {
        save.freeze.take().ok_or(Errno::EINVAL)?.kill();
        Ok(0)
    })
}

/// [`uapi::RELEASE`].
pub(super) fn release(_file: &OpenFile, arg: u64) -> Result<u64> {
    let call: uapi::Release = read_arg(arg)?;
    let address = job::address_of(JobId(call.job)).filter(|it| it.is_here());
    if let Some(address) = address.as_ref().filter(|_| call.wait_us != 0) {
        address.gate.wait_held(call.wait_us);
    }
    Ok(address.is_some_and(|it| it.gate.release_held(call.mark)).into())
}

/// [`uapi::END`].
pub(super) fn end(file: &OpenFile, _arg: u64) -> Result<u64> {
    remove(file.id()).map(|_| 0).ok_or(Errno::EBADF)
}

pub(crate) fn file_closed(file: u64) {
    drop(remove(file));
}

fn remove(file: u64) -> Option<Arc<Mutex<Save>>> {
    job::lock().ok()?[&SAVES].remove(file)
}

/// Frees this module's table at unload.
pub(crate) fn clear(tables: &mut Tables) {
    tables[&SAVES] = Table::new();
}
