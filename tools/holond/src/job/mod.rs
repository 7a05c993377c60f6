//! The life cycle of jobs on this node: their inits, processes, streams and logs. The records that
//! every node replicates are in [`crate::cluster`].

mod activity;
pub(crate) mod address;
mod address_recovery;
mod admission;
pub(crate) mod adopt;
mod aliases;
pub(crate) mod carried;
pub(crate) mod end;
pub(crate) mod exec;
pub(crate) mod failure;
pub(crate) mod fd_store;
pub(crate) mod fence;
pub(crate) mod final_log;
mod handle;
pub(crate) mod held;
pub(crate) mod held_log;
pub(crate) mod init_handle;
pub(crate) mod inits;
pub(crate) mod inventory;
pub(crate) mod lent;
pub(crate) mod list;
pub(crate) mod log_reader;
pub(crate) mod login;
pub(crate) mod logout;
pub(crate) mod logs;
pub(crate) mod lost_memory;
pub(crate) mod mirror;
pub(crate) mod namespaces;
pub(crate) mod oom;
pub(crate) mod other_user;
pub(crate) mod periodic;
pub(crate) mod pids;
mod quota;
pub(crate) mod requests;
pub(crate) mod restart;
mod rivals;
pub(crate) mod service;
pub(crate) mod session;
pub(crate) mod start;
pub(crate) mod stdio;
pub(crate) mod streams;
pub(crate) mod writes;

pub(crate) use handle::Jobs;
