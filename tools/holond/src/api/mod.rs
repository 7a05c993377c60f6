//! The socket that `clusterctl` connects to.

pub(crate) mod events;
pub(crate) mod hidepid;
pub(crate) mod listener;
pub(crate) mod server;
pub(crate) mod status;
