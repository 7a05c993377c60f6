//! The migration protocol, and the rules and policies that decide which processes move.
//!
//! - [`eligible`]: the reasons why a process cannot move.
//! - [`guard`]: which system calls a process may make away from home.
//! - [`policy`]: which execs are placed on another node, and which processes should move.
//! - [`Mover`]: a node's state machines as source, target and origin. They take messages,
//!   completions, peer events and the time, and return [`Effect`]s. They do no I/O, read no clock
//!   and hold no image.
//!
//! At most one node runs a process at any time. The target runs it only after winning a
//! compare-and-swap at the origin. Once the source has sent the freeze image, it resumes the
//! process only after winning the same swap. From then on, a timeout only makes it query the
//! origin.
//!
//! `netproto` carries the messages, `ckpt` encodes the images, and the module's driver performs the
//! effects.

#![no_std]
#![forbid(unsafe_code)]
#![deny(clippy::as_conversions, clippy::indexing_slicing, clippy::unwrap_used)]

extern crate alloc;

pub mod attempt;
mod deadline;
pub mod directory;
pub mod effect;
pub mod eligible;
pub mod failure;
pub mod guard;
pub mod message;
pub mod mover;
pub mod phase;
pub mod policy;
pub mod source;
pub mod table;
pub mod target;
pub mod timing;

pub use effect::{Effect, Report};
pub use eligible::{Blockers, Reason, Reasons};
pub use failure::{Failure, Step};
pub use message::{Message, Offer};
pub use mover::{Admission, Config, Departures, Mover, Purpose, Request, Route};
pub use source::Work;
pub use timing::Timing;
