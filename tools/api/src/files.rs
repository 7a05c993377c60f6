//! The files that Holon keeps for a user, as `clusterctl files` lists, recovers and frees them.

pub mod versions;

use crate::arg::Arg;
use crate::rows::List;
use crate::{ApiError, Code};
use serde::{Deserialize, Serialize};

const JOB_PREFIX: &str = "job-";
const WORKSPACE_PREFIX: &str = "workspace-";

/// What to do with the caller's own files.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "action", rename_all = "kebab-case")]
pub enum FilesRequest {
    /// The reply is [`FilesReply::Kept`].
    List,
    /// List the files of one item. The reply is [`FilesReply::Entries`].
    Show {
        /// See [`KeptRow::id`].
        id: String,
    },
    /// Put files back, or deliver a job's results. The reply is [`FilesReply::Done`].
    Recover {
        /// See [`KeptRow::id`].
        id: String,
        /// The files and directories that are wanted; all if it is empty.
        paths: Vec<Arg>,
        /// The absolute path of a directory that gets them instead.
        to: Option<Arg>,
        /// Refuse to do this on another node than the one that is asked.
        is_local: bool,
    },
    /// Delete an item. The reply is [`FilesReply::Done`].
    Free {
        /// See [`KeptRow::id`].
        id: String,
        /// Delete it even if [`KeptRow::only_copy`] is set.
        only_copy: bool,
    },
}

impl FilesRequest {
    /// The item that it names.
    pub fn id(&self) -> Option<&str> {
        match self {
            Self::List => None,
            Self::Show { id } | Self::Recover { id, .. } | Self::Free { id, .. } => Some(id),
        }
    }

    /// The error for its failure.
    pub fn error(&self, code: Code, why: impl std::fmt::Display) -> ApiError {
        let what = match self {
            Self::List => "cannot list the kept files".into(),
            Self::Show { id } => format!("cannot list the files of {id}"),
            Self::Recover { id, .. } => format!("cannot recover {id}"),
            Self::Free { id, .. } => format!("cannot free {id}"),
        };
        ApiError::new(code, what, why)
    }

    /// The error for an ID that the caller does not have.
    pub fn not_found(&self) -> ApiError {
        self.error(Code::NotFound, "nothing is kept for you under this ID")
            .fix("`clusterctl files list` shows the IDs")
    }

    /// The error for freeing results without `only_copy`.
    pub fn only_copy(&self) -> ApiError {
        let id = self.id().unwrap_or_default();
        self.error(Code::Refused, "it has the only copy of a job's results").fix(format!(
            "get them with `clusterctl files recover {id}`, or add --only-copy to delete them"
        ))
    }
}

/// A reply to a [`FilesRequest`].
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(tag = "files", rename_all = "kebab-case")]
pub enum FilesReply {
    /// Everything that is kept.
    Kept(List<KeptRow>),
    /// The files of one item.
    Entries(List<KeptEntry>),
    /// The request has succeeded.
    Done {
        /// What was done, for people.
        note: String,
    },
}

/// What an ID stands for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Item<'a> {
    /// The copies of this job's directories.
    Results(u32),
    /// The workspace with this name.
    Workspace(&'a str),
    /// The previous versions with this ID.
    Versions(&'a str),
}

impl<'a> Item<'a> {
    /// Interprets an ID.
    pub fn of(id: &'a str) -> Self {
        let job = id.strip_prefix(JOB_PREFIX).and_then(|it| it.parse().ok()).map(Self::Results);
        job.or(id.strip_prefix(WORKSPACE_PREFIX).map(Self::Workspace)).unwrap_or(Self::Versions(id))
    }

    /// A row that has only the ID and the kind.
    pub fn row(self) -> KeptRow {
        let (id, kind) = match self {
            Self::Results(job) => (format!("{JOB_PREFIX}{job}"), "results"),
            Self::Workspace(name) => (format!("{WORKSPACE_PREFIX}{name}"), "workspace"),
            Self::Versions(id) => (id.into(), "versions"),
        };
        KeptRow { id, kind: kind.into(), ..KeptRow::default() }
    }
}

/// One item that is kept for a user.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct KeptRow {
    /// The name by which the other subcommands know it.
    pub id: String,
    /// `versions`, `results` or `workspace`.
    pub kind: String,
    /// The name of the machine that has it.
    pub node: String,
    /// The job that it comes from.
    pub job: Option<u32>,
    /// The directories to which its files belong.
    pub directories: Vec<String>,
    /// Its size, if that is known.
    pub bytes: Option<u64>,
    /// When it was made or last used, RFC 3339.
    pub time: Option<String>,
    /// When it will be deleted, RFC 3339. Without this, it stays until it is recovered or freed.
    pub expires: Option<String>,
    /// The space for all of the user's items of this kind on that machine. Beyond it, the oldest
    /// are deleted early.
    pub limit_bytes: Option<u64>,
    /// Whether it has results of a job that are nowhere else.
    pub only_copy: bool,
    /// Why it is kept, for people.
    pub note: String,
}

/// One previous version of a file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct KeptEntry {
    /// Its path, relative to the item's directory.
    pub path: String,
    /// Its size.
    pub bytes: u64,
    /// When it was last modified, RFC 3339.
    pub modified: String,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_names_its_item() {
        for item in [Item::Results(45), Item::Workspace("a-1"), Item::Versions("45-1798826564")] {
            assert_eq!(Item::of(&item.row().id), item);
        }
    }
}
