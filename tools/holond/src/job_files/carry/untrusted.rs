//! Applies the rules for untrusted names to the results of a lender, or of a program from it.

use super::merge::Merged;
use crate::job_files::copy::listing::{Form, Item, Listing};
use crate::job_files::digest::path_of;
use holon_filetree::names::{self, as_bytes, Proposal, Refusal, SET_ID};
use std::path::{Path, PathBuf};

/// A change that must not be made to the original at `top`, and the reason.
pub(super) fn unsafe_change<'a>(
    top: &Path,
    present: &Listing,
    merged: &'a Merged,
) -> Option<(&'a PathBuf, Refusal)> {
    let state = |item: &Item| (item.fingerprint(), item.attributes.mode & SET_ID);
    merged.changed.iter().find_map(|path| {
        let (item, name) = (merged.listing.get(path), as_bytes(path));
        let refusal = match item.map(|it| (&it.form, it.attributes.mode)) {
            _ if present.get(path).map(state) == item.map(state) => None,
            Some((_, mode)) if name.is_empty() => (mode & SET_ID != 0).then_some(Refusal::SetId),
            Some((Form::Link(target), _)) => {
                let target = relative(top, path, path_of(target));
                names::refusal(name, Proposal::Symlink(as_bytes(&target)))
            }
            // A checkpoint has no devices, and a job may well leave a socket behind.
            Some((_, mode)) => names::refusal(name, Proposal::Mode(mode))
                .filter(|it| *it != Refusal::Protected || !names::is_git_index(name)),
            None => names::refusal(name, Proposal::Removal),
        };
        Some((path, refusal?))
    })
}

/// A job sees its directory at the path of the original, so its links may name that path.
fn relative(top: &Path, link: &Path, target: &Path) -> PathBuf {
    let up: PathBuf = link.iter().skip(1).map(|_| "..").collect();
    match target.strip_prefix(top) {
        Ok(rest) if !rest.starts_with("..") => up.join(rest),
        _ => target.into(),
    }
}

/// Whether the link with this absolute path points into the directory `top`.
pub(super) fn stays_inside(top: &Path, link: &Path, target: &Path) -> bool {
    let stays = |link| names::stays_inside(as_bytes(link), as_bytes(&relative(top, link, target)));
    link.strip_prefix(top).is_ok_and(stays)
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
