//! Tests of the storage, and of clusters of real logs in one process.

#![allow(clippy::unwrap_used)]

mod cluster;
mod faults;
mod membership;
mod storage;
