//! `--via`: runs commands against a cluster of which this machine is not a node.

mod commands;
mod transfer;

pub(crate) use commands::intercept;
