//! The requests about remote memory, and their handlers.

use super::{blast, rows, Swap};
use crate::rpc::request;
use holon_api::rows::{Hurt, MemoryRow};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// Returns the receiver's remote memory statistics.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct GetMemory;
request!(GetMemory => MemoryRow);

/// Lists the receiver's processes that have pages stored only on the node in `slot`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ListAffected {
    pub(crate) slot: u32,
}
request!(ListAffected => Vec<Hurt>);

/// Registers the request handlers of this module.
pub(crate) fn register(swap: &Arc<Swap>) {
    let handlers = &swap.cluster.handlers;
    handlers.add(swap, |swap, GetMemory, _| Ok(rows::own(swap)));
    handlers.add(swap, |swap, ListAffected { slot }, _| Ok(blast::own(&swap.jobs, slot)));
}
