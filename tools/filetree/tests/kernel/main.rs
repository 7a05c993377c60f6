//! Transactions and stores on the kernel's file systems.

mod changes;
mod rig;
mod store;
