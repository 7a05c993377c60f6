//! Allocation, locks, threads and the other primitives. The crate root re-exports these modules.

pub mod alloc;
pub mod chardev;
pub mod clock;
pub mod errno;
pub mod fault_injection;
pub mod global;
pub mod keyed;
pub mod lock;
pub mod logger;
pub mod module;
pub(crate) mod panic;
pub mod rt_mutex;
pub mod sysctl;
pub mod thread;
pub mod uaccess;
pub mod wait;
pub mod workqueue;
