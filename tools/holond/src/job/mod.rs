//! The life cycle of jobs on this node: their inits, processes, streams and logs. The records that
//! every node replicates are in [`crate::cluster`].

pub(crate) mod absent;
mod activity;
pub(crate) mod address;
mod admission;
mod aliases;
pub(crate) mod carried;
pub(crate) mod checks;
pub(crate) mod environments;
mod given;
mod handle;
mod handlers;
pub(crate) mod history;
pub(crate) mod init_handle;
pub(crate) mod inits;
pub(crate) mod inventory;
mod leads;
pub(crate) mod lent;
pub(crate) mod lifecycle;
pub(crate) mod list;
pub(crate) mod logs;
pub(crate) mod mirror;
pub(crate) mod namespaces;
pub(crate) mod pids;
pub(crate) mod requests;
pub(crate) mod stdio;
pub(crate) mod supervisor;
pub(crate) mod witnesses;
pub(crate) mod writes;

pub(crate) use handle::Jobs;
