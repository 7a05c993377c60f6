//! Builds the two images of a process tree: the manifest while it runs, and the freeze image while
//! it is frozen.

pub(crate) mod freeze;
pub(crate) mod frozen;
pub(crate) mod gate;
pub(crate) mod hot;
pub(crate) mod image;
pub(crate) mod manifest;
pub(crate) mod memory;
pub(crate) mod outgoing;
