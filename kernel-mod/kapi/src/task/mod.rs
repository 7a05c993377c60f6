//! Tasks: inspection from outside, dump and restore from inside, and the hooks on them.

pub mod binfmt;
pub mod control_file;
pub mod cpu;
pub mod creds;
pub mod current;
pub mod exits;
pub mod fence;
pub mod group_stop;
mod handle;
mod hook;
pub mod load;
pub mod park;
pub mod relatives;
pub mod seccomp;
pub mod syscall_guard;
pub mod terminal;
pub mod timers;
pub mod usage;
pub mod vfork;
pub mod xsave;

pub use handle::*;
pub use hook::Installed;
