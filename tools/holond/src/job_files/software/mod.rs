//! Gives a job the same software on every home: the installation of its first one, its
//! environments, and the data that it only reads. `docs/internals/software.md` explains the design.
//!
//! Each of these is a *tree*, whose [`listing`] names its version. A node finds its originals in
//! the [`catalog`], and keeps copies of other nodes' trees in its [`store`], once for all jobs. The
//! home decides what a job [`needs`]. The next home, or the node with the replica, then fetches
//! what it lacks ([`transfer`], [`build`]).

mod build;
mod catalog;
mod listing;
pub(crate) mod needs;
pub(crate) mod policy;
mod store;
#[cfg(test)]
mod tests;
pub(crate) mod transfer;
pub(crate) mod upkeep;
mod walk;
mod watch;

/// What this node knows about trees.
#[derive(Default)]
pub(crate) struct State {
    catalog: catalog::Catalog,
    store: store::Usage,
    transfers: transfer::Transfers,
}
