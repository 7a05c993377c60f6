//! Incremental transfer of a directory between machines that do not trust each other.
//!
//! A client [`push`]es its directory into a [`Workspace`] on the server, a job runs there, and the
//! client [`pull`]s the changes. See `docs/internals/file-transactions.md`.

mod content;
mod entry;
mod error;
mod expiry;
mod ignore;
mod index;
mod link;
mod mapped;
mod meanwhile;
mod merge;
mod mirror;
mod origin;
mod report;
mod repository;
mod results;
mod scan;
mod select;
mod slot;
mod sources;
mod space;
mod state;
#[cfg(test)]
mod tests;
mod times;
mod tree;
mod workspace;

pub use error::Error;
pub use expiry::{JobState, Summary};
pub use link::{Link, PULL_VERSION};
pub use origin::check;
pub use report::Report;
pub use repository::{outside_repository, OutsideRepository};
pub use results::pull;
pub use scan::is_encrypted;
pub use sources::push;
pub use state::{lock_kept_versions, state_directory, withdraw};
pub use workspace::{Workspace, Workspaces};
