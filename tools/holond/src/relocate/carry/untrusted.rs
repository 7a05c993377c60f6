//! The changes that a lender, or a program from it, may not make to an original.

use crate::relocate::copy::listing::{Form, Item, Listing};
use crate::relocate::digest::path_of;
use std::path::{Component, Path, PathBuf};

pub(super) const SET_ID: u32 = libc::S_ISUID | libc::S_ISGID;
/// The user's tools run commands from these, outside the job's sandbox.
const PROTECTED: [&str; 9] =
    [".git", "git~1", ".hg", ".svn", ".jj", ".ssh", ".envrc", ".vscode", ".idea"];
const IS_PROTECTED: &str = "is protected from a job that has been lent";

/// An entry in which `wanted` must not differ from the original at `top`, and the reason.
pub(super) fn unsafe_change<'a>(
    top: &Path,
    present: &'a Listing,
    wanted: &'a Listing,
) -> Option<(&'a PathBuf, &'static str)> {
    // Without its `.git/HEAD`, git would take a directory's own files for a repository.
    if let Some(path) = present.keys().find(|it| !wanted.contains_key(*it) && is_protected(it)) {
        return Some((path, IS_PROTECTED));
    }
    let state = |item: &Item| (item.fingerprint(), item.attributes.mode & SET_ID);
    wanted.iter().find_map(|(path, item)| {
        let why = match &item.form {
            _ if present.get(path).map(state) == Some(state(item)) => return None,
            _ if item.attributes.mode & SET_ID != 0 => "would be set-ID after a loan",
            _ if is_protected(path) => IS_PROTECTED,
            Form::Link(target) if !stays_inside(top, &top.join(path), path_of(target)) => {
                "would lead out of its directory after a loan"
            }
            _ => return None,
        };
        Some((path, why))
    })
}

/// Even `git status` rewrites the index, which has no commands.
fn is_protected(path: &Path) -> bool {
    !path.ends_with(".git/index")
        && path.iter().any(|name| PROTECTED.iter().any(|it| name.eq_ignore_ascii_case(it)))
}

/// A `..` after a name is not accepted, because that name could be another link.
pub(super) fn stays_inside(top: &Path, link: &Path, target: &Path) -> bool {
    let up = target.components().take_while(|it| *it == Component::ParentDir).count();
    let rest: PathBuf = target.components().skip(up).collect();
    !rest.components().any(|it| it == Component::ParentDir)
        && link.ancestors().nth(up + 1).is_some_and(|it| it.join(rest).starts_with(top))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_may_lead_only_into_its_directory() {
        let stays = |it: &str| stays_inside("/data".as_ref(), "/data/a/link".as_ref(), it.as_ref());
        for target in ["b", "./b", "..", "../b/c", "/data/b"] {
            assert!(stays(target), "{target}");
        }
        for target in ["../..", "../../../..", "/etc", "/database", "/data/../etc", "up/../b"] {
            assert!(!stays(target), "{target}");
        }
    }
}
