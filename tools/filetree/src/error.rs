//! Errors.

use std::io;
use std::path::{Path, PathBuf};

/// Why an operation has failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The file system has reported an error.
    #[error("cannot {action} {}: {cause}", path.display())]
    Io {
        /// What was being done.
        action: &'static str,
        /// The entry to which it was done.
        path: PathBuf,
        /// The error.
        cause: io::Error,
    },
    /// The entry is not in the state that the caller has given.
    #[error("{} has been changed by another program", .0.display())]
    Changed(PathBuf),
    /// The caller has passed a bad path, or changes that contradict each other.
    #[error("invalid change of {}", .0.display())]
    Invalid(PathBuf),
    /// A write or a sync has failed before, so only a new transaction can succeed.
    #[error("the staged files are incomplete after an earlier error")]
    Poisoned,
    /// The store has no entry with this ID.
    #[error("no files are kept under the name {0}")]
    Unknown(String),
    /// The entry of the store belongs to a transaction that has not ended.
    #[error("{0} belongs to an update that has not finished")]
    Busy(String),
}

/// The result of this crate's functions.
pub type Result<T> = std::result::Result<T, Error>;

pub(crate) trait Context<T> {
    fn context(self, action: &'static str, path: &Path) -> Result<T>;
}

impl<T> Context<T> for io::Result<T> {
    fn context(self, action: &'static str, path: &Path) -> Result<T> {
        self.map_err(|cause| Error::Io { action, path: path.into(), cause })
    }
}
