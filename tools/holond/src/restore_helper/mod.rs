//! The restore helper: the user-mode half of restoring a process from its image.
//!
//! It runs in a child of the job's init that already has the right PID ([`run`]), or in a surrogate
//! that has executed `holon-restore` because its process is returning ([`run_at_home`]). It forks a
//! helper for each descendant, and restores what ordinary system calls can: working directory,
//! limits and credentials. The module opens the files. Then the helper executes the image, which
//! the module's loader turns into the process, or for a placed exec the program itself.
//!
//! A failure is reported to the module with the step and the errno, and the process keeps running
//! on its source node.

mod context;
mod descendants;
mod directory;
mod forest;
mod helper;
mod orphans;
mod pid;
mod program;
pub(crate) mod proxy;
mod rights;
mod terminal;

pub(crate) use directory::inode_of;
pub(crate) use forest::can_fork_all;
pub use helper::run_at_home;
pub(crate) use helper::{failed_at, run};
