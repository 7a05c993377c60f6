//! Incremental transfer of a directory between machines that do not trust each other.
//!
//! A client [`push`]es its directory into a [`Workspace`] on the server, a job runs there, and the
//! client [`pull`]s the changes. See `docs/internals/directory-transfer.md`.

mod apply;
mod content;
mod entry;
mod error;
mod ignore;
mod index;
mod link;
mod mirror;
mod names;
mod origin;
mod report;
mod results;
mod scan;
mod sources;
mod staging;
#[cfg(test)]
mod tests;
mod times;
mod tree;
mod workspace;

pub use error::Error;
pub use link::Link;
pub use origin::check;
pub use report::{Note, Report};
pub use results::pull;
pub use sources::push;
pub use workspace::{Workspace, Workspaces};
