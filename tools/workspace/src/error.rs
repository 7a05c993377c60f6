//! Errors that end a transfer.

use std::io;
use std::path::{Path, PathBuf};

pub(crate) type Result<T, E = Error> = std::result::Result<T, E>;

/// Why a transfer has failed. Paths are printed with escapes, because the peer may choose them.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The stream has failed or ended.
    #[error("the connection broke during the transfer of the directory: {0}")]
    Connection(io::Error),
    /// The peer has violated the protocol.
    #[error("refused the transfer: the other side sent {0}")]
    Malformed(&'static str),
    /// The peer uses another version of the protocol.
    #[error("the other side uses version {0} of the directory transfer; update the older side")]
    Version(u64),
    /// The peer has named a path that is not below the directory.
    #[error("refused the transfer: {0:?} is not a path inside the directory")]
    Outside(PathBuf),
    /// The listing exceeds a limit.
    #[error(
        "refused the transfer: too many files, or too deeply nested ones; list what the job does \
         not need in .holonignore"
    )]
    TooMany,
    /// The files do not fit.
    #[error(
        "refused the transfer: it is larger than the {} MiB available to it; free some space, or \
         list large files in .holonignore", .0 >> 20
    )]
    TooLarge(u64),
    /// The directory is or contains the user's home.
    #[error("{0:?} would send your whole home directory; change to the project's directory")]
    Home(PathBuf),
    /// The results belong to another directory.
    #[error("the job was not started in {0:?}; fetch it where it was, or in an empty directory")]
    OtherDirectory(PathBuf),
    /// Another process has locked the workspace.
    #[error("another command is using the job's files; wait until it has ended")]
    Busy,
    /// The account has no state directory.
    #[error("HOME is not set; set it, or XDG_STATE_HOME")]
    NoHome,
    /// The results could not be put in place.
    #[error(transparent)]
    Update(#[from] holon_filetree::Error),
    /// No workspace has this name.
    #[error("there is no such workspace")]
    NoWorkspace,
    /// The workspace cannot be freed, because this job has not ended.
    #[error("job {0} is still using it")]
    InUse(String),
    /// The workspace was not freed, because that was not asked for explicitly.
    #[error("it has the only copy of some results")]
    OnlyCopy,
    /// A push would overwrite a result that has stayed in the workspace.
    #[error(
        "{0:?} is no longer ignored, and would overwrite an earlier job's result; move yours away \
         so that the next run brings that back, or give it up with `files free`"
    )]
    Withheld(PathBuf),
    /// A line of `.holonignore` is invalid.
    #[error(".holonignore, line {0}: {1}")]
    Pattern(usize, &'static str),
    /// A file was written to while its blocks were reused.
    #[error("{0:?} changed during the transfer; try again")]
    Changed(PathBuf),
    /// An operation on a local file has failed.
    #[error("cannot {0} {1:?}: {2}")]
    File(&'static str, PathBuf, io::Error),
}

/// Adds the operation and its path to an error of the system.
pub(crate) trait Context<T> {
    fn context(self, verb: &'static str, path: &Path) -> Result<T>;
}

impl<T, E: Into<io::Error>> Context<T> for Result<T, E> {
    fn context(self, verb: &'static str, path: &Path) -> Result<T> {
        self.map_err(|error| Error::File(verb, path.to_path_buf(), error.into()))
    }
}
