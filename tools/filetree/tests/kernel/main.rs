//! Transactions and stores on the kernel's file systems.

mod changes;
mod edits;
mod rig;
mod store;
