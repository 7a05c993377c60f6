//! The interface to the kernel module: loading it, and the ioctls and events of `/dev/holon`.

pub(crate) mod blockers;
pub(crate) mod continuity;
pub(crate) mod cpu;
pub(crate) mod device;
pub(crate) mod event;
pub(crate) mod huge_pages;
mod landlock;
pub(crate) mod lease;
mod load;
pub(crate) mod memory;
pub(crate) mod module;
pub(crate) mod process;
pub(crate) mod relocation;
pub(crate) mod restart_block;
pub(crate) mod restore;
pub(crate) mod save;

pub(crate) use device::Device;
pub(crate) use process::Stop;
