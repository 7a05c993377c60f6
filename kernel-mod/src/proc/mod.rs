//! Processes: looking at them, capturing and restoring them, standing in for them, and the driver
//! of their hand-offs.
//!
//! ```text
//! ioctl ──────────┐                                  ┌─> source (workers): manifest, comparison
//! messages ───────┼─> state's queue ─> driver ─> effects ─> leaving, stop: threads that park
//! ends of tasks ──┘        │   ▲                     ├─> incoming: helpers that park
//!                     sched_migrate::Mover           └─> record: surrogates and bodies
//! exec hook ─> exec ─> leaving        image's exec ─> load        stub's ioctl ─> surrogate
//! ```
//! Locks, outermost first: the mover; the tables; an object's mutex; an object's spin lock.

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
mod handles;
pub(crate) mod homeward;
mod images;
mod incoming;
mod ioctl;
mod jobs;
mod layout;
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
