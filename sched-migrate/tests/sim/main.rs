//! Simulates migrations between three nodes under delays, pauses, crashes and kills. A process must
//! never run on two nodes, and must end up on exactly one unless a fault justifies its death.
//!
//! The movers are the real ones. Links are reliable and in order per class, as `netproto`'s are,
//! and end with a node's death; the local work (freezing, restoring) takes any time and may fail or
//! hang.

#![allow(unreachable_pub, reason = "modules of one test")]

mod check;
mod event;
mod exhaustive;
mod local;
mod mishaps;
mod moves;
mod random;
mod tree;
mod world;
