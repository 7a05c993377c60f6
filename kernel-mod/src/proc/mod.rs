//! Process migration: inspection, dump and restore, surrogates, and the driver thread that runs the
//! migration protocol.
//!
//! A migration sends two images. The *manifest* is taken while the process tree runs, and lets the
//! target prepare the restore. The *freeze image* (`ckpt::FreezeImage`) is taken while the tree is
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
//! Each module may use only those below it:
//!
//! | module | job |
//! |---|---|
//! | `subsystem`, `file_hooks`, `ioctl` | entry points |
//! | `driver` | the thread that runs the protocol and performs its effects |
//! | `exec` | starts a migration from the kernel's binary format hook |
//! | `terminal`, `guard` | job control and system calls away from home |
//! | `migrate` | starts, admits and sends migrations |
//! | `placement` | chooses the node for an exec |
//! | `dump`, `restore` | turn a process tree into images, and back |
//! | `inspect` | takes the snapshot of a tree, and finds its blockers |
//! | `surrogate` | surrogates, bodies and the signals between them |
//! | `object` | the dump and restore of each kind of kernel object |
//! | `runtime` | the driver's input queue, the outbox, workers and exit watches |
//! | `types` | shared data |
//!
//! Each table is declared by the module that owns it, and the lock of [`crate::job::Tables`]
//! protects them all. The lock order, outermost first, is: the mover, the tables, an object's
//! mutex, an object's spin lock.

mod driver;
mod dump;
mod exec;
mod file_hooks;
mod guard;
mod inspect;
mod ioctl;
mod migrate;
mod object;
mod placement;
mod restore;
mod runtime;
mod subsystem;
mod surrogate;
mod terminal;
mod types;

pub(crate) use subsystem::SUBSYSTEM;
