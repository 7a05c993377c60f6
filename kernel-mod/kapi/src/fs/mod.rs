//! The VFS interfaces of the holonfs client and server, and of stubs.

pub mod aliases;
pub mod client;
pub mod server;
pub mod sysview;
pub mod traps;
pub mod trigger;
