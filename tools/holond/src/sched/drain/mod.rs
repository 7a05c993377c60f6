//! Drains a node: cordons it, moves its processes away, waits until its memory has been fetched,
//! and reports whether it is safe to power off.

pub(crate) mod evacuate;
pub(crate) mod plan;
mod run;

pub(crate) use run::{serve, undrain};
mod attempts;
