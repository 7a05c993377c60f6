//! `clusterctl files`: lists, recovers and frees what Holon keeps for a user.
//!
//! This machine has the versions that `--via` has replaced here. The node that the command runs on
//! or connects to has the account's workspaces, and its `holond` reaches everything else.

mod command;
mod node;
mod own;
mod tables;

pub(crate) use command::run;
pub(crate) use node::answer;

fn host_name() -> String {
    nix::unistd::gethostname().unwrap_or_default().to_string_lossy().into_owned()
}
