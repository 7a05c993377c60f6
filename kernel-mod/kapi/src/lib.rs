//! Safe wrappers for kernel services, on top of the C shims that `shim/kpi.h` declares.
//!
//! This crate contains all of the module's `unsafe` code. It provides mechanisms and leaves the
//! decisions to `kernel-mod/src`. The callbacks from C (`kapi_*`) only convert their arguments,
//! call a safe function and convert its result.
#![no_std]
// For fallible `Box` and `Arc` allocation.
#![feature(allocator_api)]

extern crate alloc as rust_alloc;

/// The bindings that bindgen generates from `kpi.h`.
#[allow(
    dead_code,
    missing_docs,
    unreachable_pub,
    non_camel_case_types,
    clippy::all,
    clippy::undocumented_unsafe_blocks
)]
pub(crate) mod raw {
    include!(concat!(env!("OUT_DIR"), "/raw.rs"));
}

mod base;
pub mod fd;
pub mod fs;
pub mod mm;
pub mod net;
pub mod task;

pub use base::errno::{Errno, Result};
pub use base::global::Global;
pub use base::lock::{Mutex, MutexGuard, SpinLock};
pub use base::panic::poisoned;
pub use base::rt_mutex::{RtMutex, RtMutexGuard};
pub use base::wait::WaitQueue;
pub use base::{
    alloc, chardev, clock, errno, fault_injection, global, keyed, lock, logger, module, rt_mutex,
    sysctl, thread, uaccess, wait, workqueue,
};
