//! Rules for paths and link targets that come from another machine. A path is relative to the top
//! of its directory, and is kept as bytes.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

/// The longest path.
pub const MAX_PATH: usize = 4095;
/// The most components in an untrusted path.
pub const MAX_DEPTH: usize = 128;
/// The set-user-ID and set-group-ID bits.
pub const SET_ID: u32 = 0o6000;

/// The file with the patterns that `--via` leaves out.
pub const IGNORE_FILE: &str = ".holonignore";
/// The directory in which new versions are set aside.
pub const CONFLICTS: &str = ".holon-conflicts";
/// The start of the name of a transaction's hidden directory.
pub const STAGING_PREFIX: &str = ".holon-update-";
/// The same for release 0.2.0, whose client deletes any such directory that is not locked.
pub const EARLIER_STAGING_PREFIX: &str = ".holon-staging-";

/// The user's tools run commands from these without being asked to build anything. `git~1` is an
/// alias of `.git` on FAT.
const PROTECTED: [&str; 10] =
    [".git", "git~1", ".hg", ".svn", ".jj", ".ssh", ".envrc", ".vscode", ".idea", IGNORE_FILE];

/// Converts bytes to a path.
pub fn as_path(path: &[u8]) -> &Path {
    Path::new(OsStr::from_bytes(path))
}

/// Converts a path to bytes.
pub fn as_bytes(path: &Path) -> &[u8] {
    path.as_os_str().as_bytes()
}

/// Splits a path at each slash.
pub fn components(path: &[u8]) -> impl Iterator<Item = &[u8]> {
    path.split(|byte| *byte == b'/')
}

/// Returns the parent, which is empty at the top, and the last component.
pub fn split(path: &[u8]) -> (&[u8], &[u8]) {
    match path.iter().rposition(|byte| *byte == b'/') {
        Some(at) => (&path[..at], &path[at + 1..]),
        None => (&path[..0], path),
    }
}

/// Returns `a`, `a/b` and `a/b/c` for `a/b/c`.
pub fn prefixes(path: &[u8]) -> impl Iterator<Item = &[u8]> {
    let ends = (1..=path.len()).filter(move |end| matches!(path.get(*end), None | Some(b'/')));
    ends.map(move |end| &path[..end])
}

/// Whether a path consists of file names with single slashes between them.
pub fn is_plain(path: &[u8]) -> bool {
    let is_name = |name: &[u8]| {
        !matches!(name, b"" | b"." | b"..") && name.len() <= 255 && !name.contains(&0)
    };
    path.len() <= MAX_PATH && components(path).all(is_name)
}

/// Whether this is the name of a hidden directory of a transaction. Scans must skip it, at any
/// depth.
pub fn is_staging(name: &[u8]) -> bool {
    [STAGING_PREFIX, EARLIER_STAGING_PREFIX].iter().any(|it| name.starts_with(it.as_bytes()))
}

/// Whether Holon itself creates entries of this name.
pub fn is_reserved(name: &[u8]) -> bool {
    name == CONFLICTS.as_bytes() || is_staging(name)
}

/// Some file systems ignore case, and trailing dots and spaces.
pub(crate) fn folded(name: &[u8]) -> String {
    let name = String::from_utf8_lossy(name).to_uppercase().to_lowercase();
    name.trim_end_matches(['.', ' ']).into()
}

/// Returns the shortest prefix of `path` that an untrusted machine must not write to or remove.
pub fn protected_prefix(path: &[u8]) -> Option<&[u8]> {
    prefixes(path).find(|prefix| {
        let name = folded(split(prefix).1);
        PROTECTED.contains(&name.as_str()) || is_reserved(name.as_bytes())
    })
}

/// Whether this is the index of a repository that is not inside another protected directory. Even
/// `git status` rewrites it, and it contains no commands.
pub fn is_git_index(path: &[u8]) -> bool {
    let (parent, name) = split(path);
    name == b"index" && split(parent).1 == b".git" && protected_prefix(path) == Some(parent)
}

/// Whether a link at `path` points into the directory. `..` is accepted only at the start of the
/// target, because any name before it could be a link to a higher directory.
pub fn stays_inside(path: &[u8], target: &[u8]) -> bool {
    let steps = || components(target).filter(|name| !matches!(*name, b"" | b"."));
    let up = steps().take_while(|name| *name == b"..").count();
    !target.starts_with(b"/")
        && up < components(path).count()
        && steps().skip(up).all(|name| name != b"..")
}

/// Whether a link points to installed software, like those of Python's venv and of Automake.
pub fn is_system_file(target: &[u8]) -> bool {
    (target.starts_with(b"/usr/") || target.starts_with(b"/bin/"))
        && components(target).all(|name| name != b"..")
}

/// What an untrusted machine wants to have at a path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Proposal<'a> {
    /// Nothing.
    Removal,
    /// A file or a directory with this mode.
    Mode(u32),
    /// A symbolic link with this target.
    Symlink(&'a [u8]),
    /// A FIFO, a socket or a device.
    Special,
}

/// Why a change from an untrusted machine is not accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// The path is not plain, or too deep.
    #[error("is not a valid path")]
    Invalid,
    /// See [`protected_prefix`].
    #[error("is protected")]
    Protected,
    /// The mode has a bit of [`SET_ID`].
    #[error("would be set-ID")]
    SetId,
    /// See [`stays_inside`].
    #[error("would lead out of its directory")]
    OutsideLink,
    /// A later write through the link would reach a protected entry.
    #[error("would lead to a protected entry")]
    ProtectedLink,
    /// It is not a file, a directory or a symbolic link.
    #[error("would be a special file")]
    Special,
}

/// Applies all rules to one change from an untrusted machine.
pub fn refusal(path: &[u8], proposal: Proposal<'_>) -> Option<Refusal> {
    Some(match proposal {
        _ if !is_plain(path) || components(path).count() > MAX_DEPTH => Refusal::Invalid,
        Proposal::Mode(mode) if mode & SET_ID != 0 => Refusal::SetId,
        Proposal::Symlink(to) if !stays_inside(path, to) => Refusal::OutsideLink,
        Proposal::Symlink(to) if protected_prefix(to).is_some() => Refusal::ProtectedLink,
        Proposal::Special => Refusal::Special,
        _ if protected_prefix(path).is_some() => Refusal::Protected,
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_may_lead_only_into_its_directory() {
        let verdict = |to: &str| refusal(b"a/link", Proposal::Symlink(to.as_bytes()));
        for target in ["b", "./b", "..", "../b/c"] {
            assert_eq!(verdict(target), None, "{target}");
        }
        for target in ["../..", "../../../..", "/etc", "/data/../etc", "up/../b"] {
            assert_eq!(verdict(target), Some(Refusal::OutsideLink), "{target}");
        }
        assert_eq!(verdict("../.git/hooks"), Some(Refusal::ProtectedLink));
    }

    #[test]
    fn aliases_of_protected_names_are_protected() {
        for path in
            [".git", "a/.GIT/config", ".git. /x", "GIT~1", ".\u{17f}sh/rc", ".holon-update-1"]
        {
            assert_eq!(refusal(path.as_bytes(), Proposal::Removal), Some(Refusal::Protected));
        }
        assert_eq!(refusal(b".gitignore", Proposal::Mode(0o644)), None);
        assert!(is_git_index(b"a/.git/index") && !is_git_index(b".ssh/.git/index"));
    }

    #[test]
    fn a_path_cannot_leave_the_top() {
        for path in ["", "/a", "a/", "a//b", "..", "a/../b", "./a", "a\0"] {
            assert_eq!(refusal(path.as_bytes(), Proposal::Removal), Some(Refusal::Invalid));
        }
    }
}
