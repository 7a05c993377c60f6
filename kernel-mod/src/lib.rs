//! Holon's kernel module: wires areas together, holds no logic itself.
//!
//! `event` answers the module's life, `ioctl` the device, `control` keeps what a node is and whom
//! to tell, `port` drives the pure machines with what the kernel offers.
#![no_std]
#![deny(unsafe_code)]

extern crate alloc;

mod base;
mod control;
mod fs;
mod lifecycle;
mod net;
mod pager;
mod postcopy;
mod proc;
mod remote_fd;
mod rswap;
mod subsystems;

kapi::declare_module!(lifecycle::HOLON);
