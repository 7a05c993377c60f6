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
//! ioctl ───────┐                                   ┌─> source, frozen: dump, on workers
//! messages ────┼─> input queue ─> driver ─> effects┼─> leaving, stop: freezing threads
//! task exits ──┘                  │   ▲            ├─> incoming, restorer: restore
//!                          sched_migrate::Mover    └─> record: surrogates and bodies
//! exec hook ─> exec ─> leaving      exec of an image ─> load      stub's ioctl ─> surrogate
//! ```
//! Lock order, outermost first: the mover, the tables, an object's mutex, an object's spin lock.

mod again;
mod area;
mod arrive;
mod assembly;
mod counters;
mod driver;
mod effects;
pub(crate) mod events;
mod exec;
mod facts;
mod files;
mod frozen;
mod gate;
mod guard;
mod handles;
pub(crate) mod homeward;
mod images;
mod incoming;
mod ioctl;
mod jobs;
mod layout;
mod learn;
mod leaving;
mod list;
mod lists;
mod live;
mod load;
mod look;
mod manifest;
mod members;
mod outbox;
mod pages;
mod paths;
mod place;
mod record;
mod restorer;
mod rights;
mod sample;
mod sharing;
mod signals;
mod source;
mod state;
mod stop;
mod streams;
mod surrogate;
mod survey;
mod timers;
mod usage;

pub(crate) use area::{has_jobs, put_job_spaces, AREA};
