//! `serve`: the server's end of `--via`, `lend` and `store`. sshd runs it as the account, so it has
//! no privileges, and `holond` treats it like any other client.

mod connection;
mod export;
mod files;
mod policy;
mod relay;
mod spec;
mod workspace;

pub(crate) use connection::run;
pub(crate) use workspace::Area;
