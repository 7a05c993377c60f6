//! Moves between kernels, whose vDSOs differ. See [`ckpt::vdso`] for the method.

use core::ops::Range;

use ckpt::{
    manifest::Memory,
    object::{subject::ANY_KERNEL, vma::VmaKind},
    Bytes, FreezeImage, Manifest,
};
use kapi::{mm::vdso, task::current::CurrentTask, Errno, Result};
use sched_migrate::Failure;

use super::layout;
use crate::proc::types::tree::Member;

/// The image for a manifest.
pub(crate) fn dump(member: &Member) -> Result<Bytes> {
    Ok(Bytes::copy_of(if member.parent.0 == 0 { vdso::image() } else { &[] })?)
}

/// The source's vDSO, if it differs from this kernel's.
fn different(root: &Manifest) -> Option<&[u8]> {
    root.memory().map(|it| it.mm.vdso.as_slice()).filter(|it| *it != vdso::image())
}

/// The source's vDSO, if it needs a forwarder.
fn foreign(root: &Manifest) -> Option<&[u8]> {
    different(root).filter(|old| !ckpt::vdso::is_same_build(old, vdso::image()))
}

/// Checks that a tree can run under this kernel. The first manifest is that of its root.
#[inline(never)]
pub(crate) fn admit(manifests: &[Manifest]) -> core::result::Result<(), Failure> {
    let root = manifests.first().ok_or(Failure::BadImage)?;
    if ![ANY_KERNEL, kernel_build()].contains(&root.subject.kernel_build) {
        return Err(Failure::Kernel);
    }
    let users = || manifests.iter().filter_map(Manifest::memory).filter(|it| has_vdso(it));
    let Some(old) = users().next().and(foreign(root)) else { return Ok(()) };
    ckpt::vdso::forwarder(old, vdso::image(), 0).map_err(|error| {
        log::warn!("{}: cannot run under this kernel: {error}", root.subject.process);
        Failure::Kernel
    })?;
    let fits = |memory| old_address(memory, old).is_some() && new_range(memory).is_some();
    users().all(fits).then_some(()).ok_or(Failure::Kernel)
}

fn has_vdso(memory: &Memory) -> bool {
    memory.mm.vdso_start < memory.mm.vdso_end
}

/// The address of the old image, which is the highest special mapping unless it has been remapped.
fn old_address(memory: &Memory, old: &[u8]) -> Option<u64> {
    let last = memory.vmas.0.iter().rfind(|it| it.kind == VmaKind::Special)?;
    let is_image = last.end - last.start == old.len() as u64 && last.start > memory.mm.vdso_start;
    is_image.then_some(last.start)
}

fn new_range(memory: &Memory) -> Option<Range<u64>> {
    let len = vdso::data_len() + vdso::image().len() as u64;
    ckpt::vdso::free_range(&memory.vmas.0, memory.mm.mmap_base, len).map(|start| start..start + len)
}

/// Maps a forwarder if the calling process needs one. Returns where this kernel's vDSO belongs.
#[inline(never)]
pub(crate) fn restore(
    current: &CurrentTask,
    root: &Manifest,
    memory: &Memory,
) -> Result<Range<u64>> {
    let Some(old) = foreign(root).filter(|_| has_vdso(memory)) else {
        return Ok(memory.mm.vdso_start..memory.mm.vdso_end);
    };
    let (address, new) = old_address(memory, old).zip(new_range(memory)).ok_or(Errno::EINVAL)?;
    // The admission has ruled out the other errors.
    let code = ckpt::vdso::forwarder(old, vdso::image(), new.start + vdso::data_len())
        .map_err(|_| Errno::ENOMEM)?;
    // Old code that runs after all must fault, and not read the time from some later mapping.
    layout::reserve(current, memory.mm.vdso_start, address)?;
    layout::map_code(current, address, &code).map(|()| new)
}

/// Whether a frozen process can resume. A thread cannot return into the middle of other code.
pub(crate) fn can_resume(root: &Manifest, memory: &Memory, part: &FreezeImage) -> bool {
    if different(root).is_none() || !has_vdso(memory) {
        return true;
    }
    let is_free = |new: Range<u64>| {
        part.change.map.iter().all(|it| it.end <= new.start || new.end <= it.start)
    };
    !part.threads.0.iter().any(|it| it.is_in_vdso)
        && (foreign(root).is_none() || new_range(memory).is_some_and(is_free))
}

/// A hash of the kernel release, which is equal on nodes that run the same one.
pub(crate) fn kernel_build() -> u64 {
    let release = kapi::module::kernel_release();
    u64::from(netproto::wire::checksum(&[release.as_bytes()])) | (release.len() as u64) << 32
}
