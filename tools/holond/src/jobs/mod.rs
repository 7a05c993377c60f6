//! Jobs: their records, which every node replicates, their init processes, and their life cycle.

pub(crate) mod adopt;
mod ask;
pub(crate) mod attach;
pub(crate) mod end;
pub(crate) mod handle;
pub(crate) mod inits;
pub(crate) mod keep;
pub(crate) mod logs;
pub(crate) mod lost;
pub(crate) mod merge;
pub(crate) mod number;
pub(crate) mod oom;
mod quota;
pub(crate) mod record;
pub(crate) mod session;
pub(crate) mod start;
pub(crate) mod stdio;
mod store;
pub(crate) mod strays;
pub(crate) mod streams;
pub(crate) mod table;
pub(crate) mod takeover;
pub(crate) mod users;
