//! The dump and the restore of each kind of kernel object, side by side.

pub(crate) mod address;
pub(crate) mod copied_locks;
pub(crate) mod cpu;
pub(crate) mod creds;
pub(crate) mod directory;
pub(crate) mod fd;
pub(crate) mod file_pages;
pub(crate) mod group_stop;
pub(crate) mod held;
pub(crate) mod layout;
pub(crate) mod locks;
pub(crate) mod memory_policy;
pub(crate) mod seccomp;
pub(crate) mod stores;
pub(crate) mod thread;
pub(crate) mod timers;
pub(crate) mod usage;
pub(crate) mod vdso;
pub(crate) mod vfork;
pub(crate) mod xsave;
