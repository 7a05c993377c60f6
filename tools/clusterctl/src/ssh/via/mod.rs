//! `--via`: runs commands against a cluster of which this machine is not a node.

mod commands;
pub(crate) mod receive;
mod transfer;

pub(crate) use commands::{fetch, intercept};
pub(crate) use receive::receive;
