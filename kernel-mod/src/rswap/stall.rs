//! The memory stall time (PSI), which `holond` measures and reports to the evictor.

use core::{
    fmt::Write,
    sync::atomic::{AtomicU32, AtomicU64, Ordering},
};

use holon_uapi::memory as uapi;
use kapi::{
    clock,
    sysctl::{Entry, TextFn, Value},
    Errno, Result,
};

use crate::base::ioctl::{must_be_zero, read_arg, OpenFile};

const SHARE_MAX: u32 = 10_000;

static SHARE: AtomicU32 = AtomicU32::new(0);
static REPORTED_NS: AtomicU64 = AtomicU64::new(0);

static TEXT: TextFn = |out: &mut dyn Write| {
    let _ = write!(out, "{}", share());
};

/// The read-only sysctl `swap/stall`.
pub(super) fn entry() -> Entry {
    Entry { name: c"stall", value: Value::Text(&TEXT) }
}

/// Records a `MemStall`.
pub(super) fn set(_file: &OpenFile, arg: u64) -> Result<u64> {
    let stall: uapi::MemStall = read_arg(arg)?;
    must_be_zero(&[stall.reserved])?;
    if stall.share > SHARE_MAX {
        return Err(Errno::EINVAL);
    }
    SHARE.store(stall.share, Ordering::Relaxed);
    REPORTED_NS.store(clock::now_ns(), Ordering::Relaxed);
    Ok(0)
}

/// The stall time in hundredths of a per cent. A stale report counts as zero, so that eviction does
/// not continue on the last value of a daemon that has stopped.
pub(super) fn share() -> u32 {
    let age_ns = clock::now_ns().saturating_sub(REPORTED_NS.load(Ordering::Relaxed));
    if age_ns > uapi::STALL_FRESH_MS * 1_000_000 {
        return 0;
    }
    SHARE.load(Ordering::Relaxed)
}
