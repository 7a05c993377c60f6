//! What a transfer has done and left out.

use std::collections::HashMap;
use std::path::PathBuf;
use std::{fmt, io};

use holon_filetree::names::as_path;
use holon_filetree::{Outcome, Problem};

/// How many entries are named for one reason, or as removed.
const NAMED_MAX: usize = 10;

/// The outcome of a transfer.
#[derive(Debug, Default)]
pub struct Report {
    /// Regular files transferred.
    pub files: u64,
    /// Bytes of their content that the receiver lacked, before compression.
    pub bytes: u64,
    /// Whether a push has sent every file, as the first one does.
    pub is_first: bool,
    /// Whether the server keeps the workspace reserved after a pull.
    pub is_held: bool,
    pub(crate) notes: Vec<Note>,
    /// The client's entries, other than directories, that were removed.
    pub(crate) removed: Vec<PathBuf>,
    /// The ID under which the store has the removed and replaced versions.
    pub(crate) kept: Option<String>,
    /// Why those versions are still in the client's directory.
    pub(crate) leftover: Option<String>,
    /// Whether the hold is kept because a result could not be brought back.
    pub(crate) is_withheld: bool,
    /// Whether the job has changed a protected entry that the next push restores.
    pub(crate) is_undone: bool,
    pub(crate) activity: Activity,
    /// The job and the path of its workspace, unless the server is of release 0.2.0.
    pub(crate) workspace: Option<(u64, PathBuf)>,
}

/// What a job is doing when its changes are sent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Activity {
    #[default]
    Ended = 0,
    /// Its command has exited, but other processes remain.
    Running = 1,
    /// These have also changed the workspace since.
    Writing = 2,
}

impl Report {
    /// Whether there was neither a refusal nor a conflict, and no result is missing or unfinished.
    pub fn is_complete(&self) -> bool {
        use Reason::{Discarded, Ignored, MaybeStale, NotEmpty, Protected, Rebooted, SentInClear};
        let is_harmless = |note: &Note| {
            matches!(
                note.reason,
                Protected | Ignored | Discarded | NotEmpty | Rebooted | MaybeStale | SentInClear
            )
        };
        !self.is_withheld
            && !self.is_undone
            && self.activity == Activity::Ended
            && self.notes.iter().all(is_harmless)
    }

    /// What the user has to be told, as lines without control characters. `destination` is the
    /// value of `--via`.
    pub fn messages(&self, destination: &str) -> Vec<String> {
        let (mut lines, mut counts) = (Vec::new(), HashMap::<Reason, usize>::new());
        for note in &self.notes {
            let count = counts.entry(note.reason).or_default();
            *count += 1;
            // One cause can give a whole tree of these.
            if *count <= NAMED_MAX || !note.reason.is_summarized() {
                lines.push(note.to_string());
            } else if *count == NAMED_MAX + 1 {
                let all = self.notes.iter().filter(|it| it.reason == note.reason).count();
                lines.push(format!("and {} more: {}", all - NAMED_MAX, note.reason));
            }
        }
        lines.extend(self.removals());
        lines.extend(self.leftover.iter().map(|why| {
            format!("the previous versions stay in a hidden directory here: {}", why.escape_debug())
        }));
        let job = self.workspace.as_ref().map_or("JOB".into(), |(job, _)| job.to_string());
        let command = format!("clusterctl --via {destination} job");
        if self.is_withheld {
            let place = self.workspace.as_ref().map(|(_, path)| format!(" {path:?}"));
            lines.push(format!(
                "some results are only in the workspace{}, which is kept; `{command} fetch {job} \
                 NEW_DIR` gets ignored ones, and `job fetch {job} --discard` gives all up",
                place.unwrap_or_default()
            ));
        }
        if self.activity != Activity::Ended {
            let verb = if self.activity == Activity::Writing { "are writing" } else { "may write" };
            lines.push(format!(
                "job {job} still has processes, which {verb} further results; get these with \
                 `{command} wait {job}` and `job fetch {job}`"
            ));
        }
        lines
    }

    fn removals(&self) -> Option<String> {
        let named = self.removed.iter().take(NAMED_MAX).map(|path| format!("{path:?}"));
        let mut line =
            format!("removed, as in the workspace: {}", named.collect::<Vec<_>>().join(", "));
        if self.removed.len() > NAMED_MAX {
            line += &format!(" and {} more", self.removed.len() - NAMED_MAX);
        }
        if let Some(id) = &self.kept {
            line += &format!("; `clusterctl files recover {id}` restores the previous versions");
        }
        (!self.removed.is_empty()).then_some(line)
    }

    pub(crate) fn note(&mut self, path: &[u8], reason: Reason) {
        self.notes.push(Note { path: as_path(path).into(), reason, other: None });
    }

    pub(crate) fn note_with(&mut self, path: &[u8], reason: Reason, other: PathBuf) {
        self.notes.push(Note { path: as_path(path).into(), reason, other: Some(other) });
    }

    /// Takes over what a transaction has done.
    pub(crate) fn add(&mut self, outcome: Outcome) {
        self.removed.extend(outcome.removed);
        self.kept = outcome.kept.or(self.kept.take());
        self.leftover = outcome.leftover.or(self.leftover.take());
        self.notes.extend(outcome.problems.into_iter().map(|(path, problem)| Note {
            other: outcome.aside.as_ref().map(|aside| aside.join(&path)),
            reason: match problem {
                Problem::Conflict => Reason::Conflict,
                Problem::InUse => Reason::InUse,
                Problem::NotEmpty => Reason::NotEmpty,
                Problem::Refused(errno) => {
                    Reason::Failed(io::Error::from_raw_os_error(errno).kind())
                }
            },
            path,
        }));
    }
}

/// An entry that was left out. It prints as one line without control characters.
#[derive(Debug)]
pub(crate) struct Note {
    pub(crate) path: PathBuf,
    pub(crate) reason: Reason,
    /// Where the job's version is instead, or the result that the reason speaks of.
    pub(crate) other: Option<PathBuf>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, thiserror::Error)]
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
    #[error("left out: it is encrypted, which its copy would not be")]
    Encrypted,
    #[error("it is encrypted, but its workspace and its kept versions may not be")]
    SentInClear,
    #[error("protected: the job's changes to it were not brought back")]
    Protected,
    #[error("stays in the workspace, like all results that match .holonignore")]
    Ignored,
    #[error("not brought back, like all results that match .holonignore; the next run removes it")]
    Discarded,
    #[error("not removed: it has other files here")]
    NotEmpty,
    #[error("kept: it was also changed here while the job ran")]
    Conflict,
    #[error("kept: a program here has it open for writing")]
    InUse,
    #[error("not created: it or its directory was removed or moved here while the job ran")]
    Gone,
    #[error(
        "not removed: the job may have moved its content to a result that was not brought back"
    )]
    MaybeMoved,
    #[error("not changed, because the job's commit, stash or checkout cannot be brought back")]
    History,
    #[error("changed here while the job ran")]
    MaybeStale,
    #[error("the node has rebooted since the job began; if it crashed, results may be incomplete")]
    Rebooted,
    #[error("kept: either the job or a crash of the node has changed or removed it there")]
    Unverified,
    #[error("not updated: {0}")]
    Failed(io::ErrorKind),
}

impl Reason {
    fn is_summarized(self) -> bool {
        matches!(self, Self::History | Self::MaybeMoved | Self::Gone)
    }
}

impl fmt::Display for Note {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}: {}", self.path, self.reason)?;
        match (&self.other, self.reason) {
            (Some(input), Reason::MaybeStale) => write!(
                f,
                "; if it was built from a file that the job has changed, such as {input:?}, build \
                 it again"
            ),
            (Some(saved), _) => write!(f, "; the job's version is {saved:?}"),
            (None, _) => Ok(()),
        }
    }
}
