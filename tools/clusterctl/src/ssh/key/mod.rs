//! `clusterctl key`: authorizes ssh keys that can run nothing but `clusterctl serve`.

mod command;
mod entries;
mod file;
mod public;
mod settings;
mod sshd;

pub(crate) use command::run;
