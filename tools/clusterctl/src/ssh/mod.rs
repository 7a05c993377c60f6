//! The commands that connect a cluster and another machine over ssh, and the keys that admit them.

pub(crate) mod key;
pub(crate) mod lend;
pub(crate) mod serve;
pub(crate) mod store;
pub(crate) mod tunnel;
pub(crate) mod via;
