//! What this node knows about each node: its connection, load and condition, and what it admits.

pub(crate) mod condition;
pub(crate) mod cordons;
pub(crate) mod guests;
pub(crate) mod load;
pub(crate) mod peers;
pub(crate) mod vitals;
