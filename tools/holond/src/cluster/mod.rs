//! The state that the nodes agree on.

pub(crate) mod calls;
pub(crate) mod cordons;
pub(crate) mod load;
pub(crate) mod membership;
pub(crate) mod merge;
pub(crate) mod number;
pub(crate) mod peers;
pub(crate) mod reconcile;
pub(crate) mod record;
pub(crate) mod requests;
pub(crate) mod state;
pub(crate) mod store;
pub(crate) mod table;
pub(crate) mod takeover;
pub(crate) mod verdict;
