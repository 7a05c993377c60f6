//! The VFS interfaces of the holonfs client and server.

pub mod client;
pub mod server;
pub mod sysview;
pub mod trigger;
