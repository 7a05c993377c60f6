//! Decides which files an ordinary job takes along in a drain or a checkpoint.
//!
//! Such a job sees its home's whole disk, and has not declared what it needs. [`usage`] reads what
//! its processes show, and [`plan`] turns that into a [`selection`] of files. Leaving a file out is
//! safe, because it becomes a stub at which the job waits. See `docs/internals/drains.md`.

pub(crate) mod environments;
pub(crate) mod objects;
pub(crate) mod plan;
pub(crate) mod rivals;
mod selection;
pub(crate) mod sharing;
#[cfg(test)]
mod tests;
mod usage;
pub(crate) mod writers;
