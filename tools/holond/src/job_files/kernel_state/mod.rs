//! Copies what a job has in the kernel of its home, apart from its processes: files without a name,
//! shared memory, and System V objects. `docs/internals/job-objects.md` explains the design.
//!
//! [`survey`] finds them and [`rebuild`] recreates them. In between, [`transfer`] sends them to a
//! new home, or [`stored`] keeps them in a checkpoint.

mod format;
mod rebuild;
pub(crate) mod stored;
mod survey;
mod system_v;
#[cfg(test)]
mod tests;
pub(crate) mod transfer;
