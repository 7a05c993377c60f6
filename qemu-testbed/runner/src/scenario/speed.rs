//! Counts that determine speed, but do not depend on the host's. The scenarios for those of moves,
//! sockets, drains and files are beside the others of their subject, whose setup they share.

pub(super) mod forked;
pub(super) mod start;
pub(super) mod stream;
