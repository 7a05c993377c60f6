//! The requests about remote memory, and their handlers.

use super::{blast, rows};
use crate::node::Node;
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

/// Adds the handlers of this folder.
pub(crate) fn register(node: &Arc<Node>) {
    let handlers = &node.handlers;
    handlers.add(node, |node, GetMemory, _| Ok(rows::own(node)));
    handlers.add(node, |node, ListAffected { slot }, _| Ok(blast::own(node, slot)));
}
