//! The requests to find, inspect and migrate a process, and their handlers.

use super::outcome::{Inspection, MoveError};
use super::{locate, tree, Migrator};
use crate::rpc::request;
use holon_api::rows::Moved;
use holon_api::ProcessId;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// Asks for the slot of the node that runs a process.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Locate {
    pub(crate) process: ProcessId,
}
request!(Locate => u32);

/// Asks whether a process that runs on the receiver can migrate.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Explain {
    pub(crate) process: ProcessId,
    /// The UID that would request the move.
    pub(crate) requester: u32,
}
request!(Explain => Inspection);

/// Migrates a process that runs on the receiver, with its descendants.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Migrate {
    pub(crate) process: ProcessId,
    pub(crate) to: u32,
    /// The UID on whose behalf it moves, which is 0 for a drain or a shutdown.
    pub(crate) requester: u32,
}
request!(Migrate => Result<Moved, MoveError>);

/// Registers the request handlers of this module.
pub(crate) fn register(migrator: &Arc<Migrator>) {
    let handlers = &migrator.cluster.handlers;
    handlers.add(migrator, |migrator, Locate { process }, _| {
        locate::of_own(&migrator.cluster, process)
    });
    handlers.add(migrator, |migrator, Explain { process, requester }, _| {
        tree::explain(migrator, process, requester)
    });
    handlers.add(migrator, |migrator, Migrate { process, to, requester }, _| {
        Ok(tree::migrate(migrator, process, to, requester))
    });
}
