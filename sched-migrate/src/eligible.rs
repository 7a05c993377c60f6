//! Why a process cannot migrate, or cannot have its exec placed on another node.
//!
//! The module inspects a running process and reports each obstacle as a [`Blocker`]: a specific
//! cause (a [`Fact`]) and the [`Object`] it applies to, such as a descriptor. Related facts share a
//! [`Reason`], whose code and name are stable so that scripts can match them. `table.rs` defines
//! all reasons and facts, with the text that users read.

mod blocker;
mod define;
mod reason;
mod sets;
mod table;

pub use blocker::{Blocker, Blockers, Object, Purpose};
pub use sets::Reasons;
pub use table::{Fact, Reason};
