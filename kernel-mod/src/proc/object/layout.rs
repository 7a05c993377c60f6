//! Recreates the memory mappings of a restored process.

use ckpt::{
    manifest::Memory,
    object::vma::{Vma, VmaFlags, VmaKind},
};
use kapi::{
    fd::file_ref::FileRef,
    mm::{vm_flags, Mm},
    task::current::CurrentTask,
    Result,
};

const PROT_WRITE: u64 = 2;
const MAP_SHARED: u64 = 1;
const MAP_PRIVATE: u64 = 2;
const MAP_DROPPABLE: u64 = 8;
const MAP_ANONYMOUS: u64 = 0x20;
const MAP_GROWSDOWN: u64 = 0x100;
const MAP_NORESERVE: u64 = 0x4000;

/// A mapping up to this size fits the overcommit heuristic of any node.
const SMALL_LEN: u64 = 32 << 20;

/// Maps everything in a manifest. `files` has an entry for each mapping.
pub(crate) fn map_all(current: &CurrentTask, memory: &Memory, files: &[Option<FileRef>]) -> Result {
    let all = || memory.vmas.0.iter().zip(files).filter(|(vma, _)| vma.kind != VmaKind::Special);
    // A hint can only be set on a mapping that the kernel has not merged with a neighbour. A new
    // mapping is never merged with one that has hints, so those come first.
    for (vma, file) in all().filter(|(vma, _)| hints(vma) != 0) {
        map(current, vma, file.as_ref())?;
        current.hint(vma.start, vma.end, hints(vma))?;
    }
    all()
        .filter(|(vma, _)| hints(vma) == 0)
        .try_for_each(|(vma, file)| map(current, vma, file.as_ref()))
}

/// The `VM_*` flags that the program has set with `madvise` and that the module can set directly.
pub(crate) fn hints(vma: &Vma) -> u64 {
    let bits = [
        (VmaFlags::DONTFORK, vm_flags::DONTCOPY),
        (VmaFlags::DONTDUMP, vm_flags::DONTDUMP),
        (VmaFlags::WIPEONFORK, vm_flags::WIPEONFORK),
        (VmaFlags::SEQUENTIAL, vm_flags::SEQ_READ),
        (VmaFlags::RANDOM, vm_flags::RAND_READ),
        (VmaFlags::HUGEPAGE, vm_flags::HUGEPAGE),
        (VmaFlags::NOHUGEPAGE, vm_flags::NOHUGEPAGE),
    ];
    let mut flags = vma.flags;
    if flags.contains(VmaFlags::DROPPABLE) {
        // `MAP_DROPPABLE` implies these.
        flags.remove(VmaFlags::DONTDUMP | VmaFlags::WIPEONFORK);
    }
    bits.iter().filter(|(flag, _)| flags.contains(*flag)).fold(0, |all, (_, bit)| all | bit)
}

/// Maps one mapping, without its hints.
pub(crate) fn map(current: &CurrentTask, vma: &Vma, file: Option<&FileRef>) -> Result {
    let bit = |flag, value| if vma.flags.contains(flag) { value } else { 0 };
    let (kind, page_offset) = match &vma.kind {
        VmaKind::Special => return Ok(()),
        VmaKind::IoUring { .. } => return reserve(current, vma.start, vma.end),
        VmaKind::Anon if vma.flags.contains(VmaFlags::DROPPABLE) => {
            (MAP_DROPPABLE | MAP_ANONYMOUS, 0)
        }
        VmaKind::Anon | VmaKind::Stack => {
            (MAP_PRIVATE | MAP_ANONYMOUS | bit(VmaFlags::GROWSDOWN, MAP_GROWSDOWN), 0)
        }
        VmaKind::FilePrivate(mapped) => (MAP_PRIVATE, mapped.page_offset),
        VmaKind::FileShared(mapped) => (MAP_SHARED, mapped.page_offset),
        VmaKind::Segment { page_offset, .. } | VmaKind::Held { page_offset, .. } => {
            (MAP_SHARED, *page_offset)
        }
    };
    let flags = kind | bit(VmaFlags::NORESERVE, MAP_NORESERVE);
    let prot = vma.flags.protection() | bit(VmaFlags::WAS_WRITABLE, PROT_WRITE);
    let is_charged = prot & PROT_WRITE != 0 && flags & (MAP_PRIVATE | MAP_NORESERVE) == MAP_PRIVATE;
    let len = vma.end - vma.start;
    let step = if is_charged && len > SMALL_LEN { charged_len_max() } else { len };
    for done in (0..len).step_by(step as usize) {
        let file = file.map(|file| (file, page_offset + done / Mm::PAGE));
        current.map(vma.start + done, step.min(len - done), prot, flags, file)?;
    }
    Ok(())
}

/// The overcommit heuristic refuses a single request that exceeds the node's memory. A process gets
/// larger mappings all the same when the kernel merges adjacent ones, so they are recreated in
/// parts too.
fn charged_len_max() -> u64 {
    (kapi::alloc::Memory::now().total / 2).next_multiple_of(SMALL_LEN).max(SMALL_LEN)
}

/// Keeps a range of addresses free for later use.
pub(crate) fn reserve(current: &CurrentTask, start: u64, end: u64) -> Result {
    current.map(start, end - start, 0, MAP_PRIVATE | MAP_ANONYMOUS | MAP_NORESERVE, None)
}

/// Maps executable private memory with this content.
pub(crate) fn map_code(current: &CurrentTask, start: u64, code: &[u8]) -> Result {
    let prot = (VmaFlags::READ | VmaFlags::EXEC).protection();
    current.map(start, code.len() as u64, prot, MAP_PRIVATE | MAP_ANONYMOUS, None)?;
    current.write_code(start, code)
}
