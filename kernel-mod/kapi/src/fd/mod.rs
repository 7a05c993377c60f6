//! Open files: their state, I/O on behalf of other nodes, and proxies for remote files.

pub mod anon_files;
pub mod contents;
pub mod control;
pub mod directory;
pub mod file_locks;
pub mod file_ref;
pub mod inotify;
pub mod io;
pub mod io_uring;
mod provided;
pub mod proxy;
pub mod pty;
