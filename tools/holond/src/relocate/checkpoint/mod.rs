//! Saves a job to a file, and restores it from one. A checkpoint is a relocation whose target is a
//! file; `docs/internals/checkpoint-format.md` describes that file.

pub(crate) mod export;
pub(crate) mod file;
pub(crate) mod restore;
pub(crate) mod save;
pub(crate) mod sections;
pub(crate) mod stored;
pub(crate) mod tenancy;

/// Receives a line that describes the current step.
pub(crate) type Progress<'a> = &'a (dyn Fn(String) + Sync);

/// Who gets a checkpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Audience {
    /// Only root can read or change it, so it is trusted.
    Cluster,
    /// It holds only what the job's user can read, and is untrusted when it comes back.
    User,
}
