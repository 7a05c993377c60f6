//! Generates random images from a seed. The golden files depend on the order of the draws.

#![allow(dead_code, unreachable_pub, reason = "each test uses its part")]

mod fd;
mod images;
mod memory;
mod process;
pub mod seal;
mod threads;
mod values;

#[allow(unused_imports, reason = "each test uses its part")]
pub use self::{
    fd::{files, terminal},
    images::{exec, freeze_image, live},
    memory::{flags_for, mapped_file, pagemap_in, vma_kind, vmas},
    process::subject,
    threads::{regs, thread, xstate},
};

pub const PAGE: u64 = 4096;
