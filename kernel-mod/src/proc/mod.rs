//! Process migration: inspection, dump and restore, surrogates, and the driver thread that runs the
//! migration protocol.
//!
//! A migration sends two images. The *manifest* is taken while the process tree runs, and lets the
//! target prepare the restore. The *freeze image* (`ckpt::Final`) is taken while the tree is
//! frozen, and holds registers, signals and whatever has changed since the manifest. Memory follows
//! by post-copy. The root of a migrated tree leaves a *surrogate* on its origin node, which
//! forwards signals and reports the exit to the parent; the process that runs elsewhere is its
//! *body*.
//!
//! ```text
//! ioctl ──────┐                                   ┌─> inspect, dump: on workers
//! messages ───┼─> input queue ─> driver ─> effects┼─> restore: in the restore helpers
//! task exits ─┘                  │   ▲            └─> surrogate: surrogates and bodies
//!                         sched_migrate::Mover
//! ```
//!
//! `exec` starts a migration from the kernel's binary format hook. `object` has the code for each
//! kind of state, which both `dump` and `restore` call.
//!
//! Lock order, outermost first: the mover, the tables, an object's mutex, an object's spin lock.

mod counters;
mod dump;
pub(crate) mod events;
mod exec;
mod inspect;
mod ioctl;
mod jobs;
pub(crate) mod migrate;
mod object;
pub(crate) mod relatives;
mod restore;
mod state;
mod subsystem;
mod surrogate;
pub(crate) mod terminal;

pub(crate) use jobs::{current_job, guest_may_be, init_of};
pub(crate) use subsystem::{has_jobs, put_job_spaces, SUBSYSTEM};
