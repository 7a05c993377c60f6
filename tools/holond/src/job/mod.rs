//! Jobs: their records, which every node replicates, their init processes, and their life cycle.

pub(crate) mod adopt;
pub(crate) mod end;
pub(crate) mod failure;
pub(crate) mod fd_store;
pub(crate) mod init_handle;
pub(crate) mod inits;
pub(crate) mod inventory;
pub(crate) mod list;
pub(crate) mod logs;
pub(crate) mod oom;
pub(crate) mod pids;
mod quota;
pub(crate) mod requests;
pub(crate) mod session;
pub(crate) mod start;
pub(crate) mod stdio;
pub(crate) mod streams;
