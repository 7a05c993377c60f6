//! The kernel's `VM_*` flags. `shim/linux/mm/vma.c` checks their values at compile time.

use crate::raw;

const fn bit(number: u32) -> u64 {
    1 << number
}

/// May be read.
pub const READ: u64 = bit(raw::KPI_VMA_READ_BIT);
/// May be written.
pub const WRITE: u64 = bit(raw::KPI_VMA_WRITE_BIT);
/// May be executed.
pub const EXEC: u64 = bit(raw::KPI_VMA_EXEC_BIT);
/// Writes are visible to other mappings of the same object.
pub const SHARED: u64 = bit(raw::KPI_VMA_SHARED_BIT);
/// `mprotect` may make it writable.
pub const MAYWRITE: u64 = bit(raw::KPI_VMA_MAYWRITE_BIT);
/// Mapped with `MAP_SHARED`. For a read-only descriptor the kernel sets this without [`SHARED`].
pub const MAYSHARE: u64 = bit(raw::KPI_VMA_MAYSHARE_BIT);
/// Counted against the commit limit.
pub const ACCOUNT: u64 = bit(raw::KPI_VMA_ACCOUNT_BIT);
/// `MAP_DROPPABLE`: the kernel may discard its contents at any time.
pub const DROPPABLE: u64 = bit(raw::KPI_VMA_DROPPABLE_BIT);
/// Grows down on a fault below it.
pub const GROWSDOWN: u64 = bit(raw::KPI_VMA_GROWSDOWN_BIT);
/// Pages without a `struct page`.
pub const PFNMAP: u64 = bit(raw::KPI_VMA_PFNMAP_BIT);
/// May contain guard regions from `MADV_GUARD_INSTALL`.
pub const MAYBE_GUARD: u64 = bit(raw::KPI_VMA_MAYBE_GUARD_BIT);
/// `mlock`.
pub const LOCKED: u64 = bit(raw::KPI_VMA_LOCKED_BIT);
/// `MLOCK_ONFAULT`.
pub const LOCKONFAULT: u64 = bit(raw::KPI_VMA_LOCKONFAULT_BIT);
/// Memory-mapped I/O.
pub const IO: u64 = bit(raw::KPI_VMA_IO_BIT);
/// `MADV_SEQUENTIAL`.
pub const SEQ_READ: u64 = bit(raw::KPI_VMA_SEQ_READ_BIT);
/// `MADV_RANDOM`.
pub const RAND_READ: u64 = bit(raw::KPI_VMA_RAND_READ_BIT);
/// `MADV_DONTFORK`.
pub const DONTCOPY: u64 = bit(raw::KPI_VMA_DONTCOPY_BIT);
/// `MAP_NORESERVE`.
pub const NORESERVE: u64 = bit(raw::KPI_VMA_NORESERVE_BIT);
/// A hugetlbfs mapping.
pub const HUGETLB: u64 = bit(raw::KPI_VMA_HUGETLB_BIT);
/// `MADV_WIPEONFORK`.
pub const WIPEONFORK: u64 = bit(raw::KPI_VMA_WIPEONFORK_BIT);
/// `MADV_DONTDUMP`.
pub const DONTDUMP: u64 = bit(raw::KPI_VMA_DONTDUMP_BIT);
/// Pages with and without a `struct page`.
pub const MIXEDMAP: u64 = bit(raw::KPI_VMA_MIXEDMAP_BIT);
/// `MADV_HUGEPAGE`.
pub const HUGEPAGE: u64 = bit(raw::KPI_VMA_HUGEPAGE_BIT);
/// `MADV_NOHUGEPAGE`.
pub const NOHUGEPAGE: u64 = bit(raw::KPI_VMA_NOHUGEPAGE_BIT);
/// `MADV_MERGEABLE`.
pub const MERGEABLE: u64 = bit(raw::KPI_VMA_MERGEABLE_BIT);
/// A CET shadow stack.
pub const SHADOW_STACK: u64 = bit(raw::KPI_VMA_SHADOW_STACK_BIT);
/// `mseal`.
pub const SEALED: u64 = bit(raw::KPI_VMA_SEALED_BIT);
/// Registered with userfaultfd, in any mode.
pub const UFFD: u64 = bit(raw::KPI_VMA_UFFD_MISSING_BIT)
    | bit(raw::KPI_VMA_UFFD_WP_BIT)
    | bit(raw::KPI_VMA_UFFD_MINOR_BIT)
    | bit(raw::KPI_VMA_UFFD_RWP_BIT);
/// The bits of the memory protection key.
pub const PKEY: u64 = bit(raw::KPI_VMA_PKEY_BIT0_BIT)
    | bit(raw::KPI_VMA_PKEY_BIT1_BIT)
    | bit(raw::KPI_VMA_PKEY_BIT2_BIT)
    | bit(raw::KPI_VMA_PKEY_BIT3_BIT)
    | bit(raw::KPI_VMA_PKEY_BIT4_BIT);
