//! What a job's changes below a protected name mean. None of them is brought back.

use std::path::{Path, PathBuf};
use std::{fmt, fs};

use holon_filetree::names;

use crate::entry::{Entry, Kind};

/// How much the loss of a change matters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Weight {
    /// Even a command that only reads, such as `git status`, makes it.
    Cache,
    /// It has none of the user's work, like what `git config` writes.
    Minor,
    /// The workspace has the only copy.
    Content,
    /// It is a commit, a stash or a checkout, and the working tree makes no sense without it.
    History,
}

/// Weighs a change below `top`, a protected name that the client has. `is_new` tells that the
/// client lacks the entry itself.
pub(crate) fn weigh(top: &[u8], change: &Entry, is_new: bool) -> Weight {
    let inside = change.path.get(top.len() + 1..).unwrap_or_default();
    let parts: Vec<&[u8]> = names::components(inside).collect();
    let name = names::split(&change.path).1;
    let weight = match (names::split(top).1, parts[0]) {
        _ if change.kind == Kind::Directory => Weight::Cache,
        (b".git", first) if !first.is_empty() => {
            let after_refs = parts.iter().skip_while(|part| **part != b"refs").nth(1);
            let is_history = match after_refs {
                Some(kind) => !matches!(*kind, b"remotes" | b"tags"),
                None => name == b"HEAD" && !parts.contains(&&b"logs"[..]) || name == b"tables.list",
            };
            // A submodule or a worktree that the job has added has new branches, but no new work.
            let is_added = is_new && matches!(first, b"modules" | b"worktrees") && name != b"stash";
            let is_index = name == b"index" || name.starts_with(b"sharedindex.");
            let is_work = is_new && parts.contains(&&b"objects"[..])
                || after_refs.is_some_and(|kind| *kind != b"remotes")
                || matches!(name, b"packed-refs" | b"MERGE_HEAD");
            match is_history && !is_added {
                true => Weight::History,
                false if is_index || name == b"FETCH_HEAD" || name.ends_with(b".lock") => {
                    Weight::Cache
                }
                false if is_work => Weight::Content,
                false => Weight::Minor,
            }
        }
        (b".hg", b"store" | b"shelved") => Weight::History,
        (b".hg", b"cache" | b"wcache" | b"dirstate") => Weight::Cache,
        _ => Weight::Content,
    };
    match change.kind {
        Kind::Removed => weight.min(Weight::Minor),
        _ => weight,
    }
}

/// A Git repository that a directory belongs to, but that is not sent with it. It prints as advice.
#[derive(Debug, PartialEq, Eq)]
pub enum OutsideRepository {
    /// `.git` is a file that names this path, as in a worktree or a submodule.
    Named(PathBuf),
    /// The directory is below this top of a working tree.
    Above(PathBuf),
}

/// Finds out whether Git will miss its repository in a workspace of `dir`.
pub fn outside_repository(dir: &Path) -> Option<OutsideRepository> {
    let top = dir.ancestors().find(|top| top.join(".git").exists())?;
    if top != dir {
        return Some(OutsideRepository::Above(top.into()));
    }
    let text = fs::read_to_string(dir.join(".git")).ok()?;
    let named = dir.join(text.strip_prefix("gitdir:")?.trim()).canonicalize().ok()?;
    (!named.starts_with(dir)).then_some(OutsideRepository::Named(named))
}

impl fmt::Display for OutsideRepository {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("git does not work in the job: ")?;
        match self {
            Self::Named(path) => write!(
                f,
                "\".git\" points to {path:?}, which is outside this directory and is not sent; if \
                 the job needs git, start it in a full clone"
            ),
            Self::Above(top) => write!(
                f,
                "the repository is in {top:?}, and is not sent; start the job there, with --cwd"
            ),
        }
    }
}
