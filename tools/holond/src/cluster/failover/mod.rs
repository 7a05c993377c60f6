//! Decides when the jobs of a failed node restart, and where, without ever running one twice.

pub(crate) mod ending;
pub(crate) mod evidence;
pub(crate) mod lease;
pub(crate) mod reconcile;
pub(crate) mod siting;
pub(crate) mod takeover;
pub(crate) mod verdict;
