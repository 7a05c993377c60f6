//! One module per kernel object that a process consists of.

pub mod addresses;
pub mod attributes;
pub mod audit;
pub mod change;
pub mod contents;
pub mod creds;
pub mod exec;
pub mod fd;
pub mod file_pages;
pub mod fs;
pub mod hot_pages;
pub mod locks;
pub mod mm;
pub mod pagemap;
pub mod process_state;
pub mod regions;
pub mod regs;
pub mod restart;
pub mod seccomp;
pub mod signal;
pub mod subject;
pub mod task;
pub mod thread;
pub mod timer;
pub mod usage;
pub mod vma;
