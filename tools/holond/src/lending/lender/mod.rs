//! Runs the jobs of another cluster for `clusterctl lend`. See `docs/internals/lending.md`.

mod hosted;
pub(crate) mod serve;
mod tenant;

pub(crate) use serve::serve;
pub(crate) use tenant::{remove_abandoned, Tenants};
