//! The address space of an untrusted image.

use super::{require, Refusal, Result, Rights};
use crate::limits::PAGE_LEN;
use crate::manifest::Memory;
use crate::object::addresses::Addresses;
use crate::object::fs::Exe;
use crate::object::process_state::ProcessState;
use crate::object::task::{RLIMIT_AS, RLIMIT_DATA};
use crate::object::vma::{Vma, VmaFlags, VmaKind};

/// The end of the addresses that every kernel gives to programs.
const USER_END: u64 = (1 << 47) - PAGE_LEN;

pub(super) fn check(rights: &Rights, memory: &Memory) -> Result {
    let Memory { exe, mm, vmas, process_state, vfork, pagemap: _, file_pages: _ } = memory;
    require(vfork.is_none(), Refusal::Invalid("vfork state"))?;
    // System calls create all of these.
    let ProcessState { threads: _, barriers: _, sandbox: _, filters: _, zombies: _, segments: _ } =
        process_state;
    let Exe { path: _, inode: _, open } = exe;
    require(open.is_none() && !vmas.0.iter().any(is_foreign), Refusal::ForeignFile)?;
    check_addresses(mm.addresses())?;
    require(mm.mmap_base % PAGE_LEN == 0, Refusal::Invalid("addresses"))?;

    let len = |vma: &Vma| vma.end - vma.start;
    let all: u64 = vmas.0.iter().map(len).sum();
    require(all <= rights.limits[RLIMIT_AS], Refusal::Limit("address space"))?;
    let data: u64 = vmas.0.iter().filter(|vma| is_data(vma)).map(len).sum();
    require(data <= rights.limits[RLIMIT_DATA], Refusal::Limit("data size"))
}

fn is_foreign(vma: &Vma) -> bool {
    match &vma.kind {
        VmaKind::Held { .. } => true,
        VmaKind::FilePrivate(file) | VmaKind::FileShared(file) => file.open.is_some(),
        VmaKind::Anon
        | VmaKind::Stack
        | VmaKind::Special
        | VmaKind::Segment { .. }
        | VmaKind::IoUring { .. } => false,
    }
}

/// Whether the kernel counts a mapping against `RLIMIT_DATA`.
fn is_data(vma: &Vma) -> bool {
    let is_private = vma.is_anon() || matches!(vma.kind, VmaKind::FilePrivate(_));
    is_private && vma.flags & (VmaFlags::WRITE | VmaFlags::GROWSDOWN) == VmaFlags::WRITE
}

pub(super) fn check_addresses(all: impl IntoIterator<Item = u64>) -> Result {
    require(all.into_iter().all(|it| it <= USER_END), Refusal::Invalid("addresses"))
}

/// The kernel validates the area only when it is registered, and the other addresses at each use.
pub(super) fn check_rseq(addresses: &Addresses) -> Result {
    const LEN_MIN: u32 = 32;
    let Addresses { rseq_address: address, rseq_len: len, .. } = *addresses;
    let is_valid = address == 0 || len >= LEN_MIN && address % u64::from(LEN_MIN) == 0;
    require(is_valid, Refusal::Invalid("restartable sequences"))
}
