//! Chooses the node for an exec, and counts the placed programs on each node.

pub(crate) mod capacity;
pub(crate) mod learn;
pub(crate) mod listed;
