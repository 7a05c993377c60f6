//! The state machine of Holon's replicated log: job numbers, runs, volumes, nodes and notices.
//!
//! It does no I/O and reads no clock, so the daemon and the simulator run the same code. The JSON
//! of [`Entry`] and [`Agreed`] is a stored format, and what an entry does must never change.

#![forbid(unsafe_code)]

mod machine;
pub mod nodes;
pub mod notices;
pub mod runs;
pub mod stream;
pub mod volumes;

pub use machine::{is_ahead, Agreed, Entry, Outcome, JOB_NUMBER_MAX};
pub use runs::{Claim, Grant, Position, Runs};
