//! Finds, inspects and migrates process trees.

pub(crate) mod descendants;
pub(crate) mod executor;
pub(crate) mod locate;
pub(crate) mod outcome;
pub(crate) mod requests;
pub(crate) mod tree;
