//! What a transfer has done and left out.

use std::path::PathBuf;
use std::{fmt, io};

use crate::names::as_path;

/// The outcome of a transfer.
#[derive(Debug, Default)]
pub struct Report {
    /// Regular files transferred.
    pub files: u64,
    /// Bytes of their content that the receiver lacked, before compression.
    pub bytes: u64,
    /// Entries removed on the receiving side.
    pub removed: u64,
    /// What the user has to be told.
    pub notes: Vec<Note>,
}

impl Report {
    /// Whether there was neither a refusal nor a conflict.
    pub fn is_complete(&self) -> bool {
        self.notes.iter().all(|note| {
            matches!(
                note.reason,
                Reason::Protected | Reason::Ignored | Reason::NotEmpty | Reason::Rebooted
            )
        })
    }

    pub(crate) fn note(&mut self, path: &[u8], reason: Reason) {
        self.notes.push(Note { path: as_path(path).to_path_buf(), reason, saved: None });
    }
}

/// An entry that was left out. It prints as one line without control characters.
#[derive(Debug)]
pub struct Note {
    pub(crate) path: PathBuf,
    pub(crate) reason: Reason,
    /// Where the job's version is instead.
    pub(crate) saved: Option<PathBuf>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Reason {
    #[error("refused: a symbolic link that leads outside the directory")]
    OutsideLink,
    #[error("refused: a symbolic link to a protected name")]
    ProtectedLink,
    #[error("refused: a set-ID file")]
    SetId,
    #[error("refused: a device, socket or named pipe")]
    Special,
    #[error("left out: it could not be read")]
    Unreadable,
    #[error("protected: the job's changes to it were not brought back")]
    Protected,
    #[error("not brought back, like all results that match .holonignore")]
    Ignored,
    #[error("not removed: it has other files here")]
    NotEmpty,
    #[error("kept: it was also changed here while the job ran")]
    Conflict,
    #[error("the node has rebooted since the job began; if it crashed, results may be incomplete")]
    Rebooted,
    #[error("kept: either the job or a crash of the node has changed or removed it there")]
    Unverified,
    #[error("not updated: {0}")]
    Failed(io::ErrorKind),
}

impl fmt::Display for Note {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}: {}", self.path, self.reason)?;
        match &self.saved {
            Some(saved) => write!(f, "; the job's version is {saved:?}"),
            None => Ok(()),
        }
    }
}
