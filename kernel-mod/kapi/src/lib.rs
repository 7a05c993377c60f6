//! Safe wrappers of what the kernel offers, over the C shims of `shim/` (the seam is `kpi.h`).
//!
//! This crate holds all the module's `unsafe` code. It offers primitives named as in the kernel and
//! takes no decision of Holon's; `kernel-mod/src` drives them. Entry points that the shims call
//! (`kapi_*`) do three things: turn raw arguments into safe values, call a safe function, turn the
//! result into what C expects.
#![no_std]
// Boxes and references whose making can fail.
#![feature(allocator_api)]

extern crate alloc as rust_alloc;

/// What `kpi.h` declares, by bindgen.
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
    alloc, chardev, clock, errno, fault_injection, global, lock, logger, module, rt_mutex, sysctl,
    thread, uaccess, wait, workqueue,
};
