//! Rules for paths and link targets. A path is relative to the directory, and is kept as bytes.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use crate::error::{Error, Result};

pub(crate) const MAX_PATH: usize = 4095;
pub(crate) const MAX_DEPTH: usize = 128;

pub(crate) const IGNORE_FILE: &str = ".holonignore";
pub(crate) const CONFLICTS: &str = ".holon-conflicts";
pub(crate) const STAGING_PREFIX: &str = ".holon-staging-";

/// Local tools run commands from these without being asked to build anything. `git~1` is an alias
/// of `.git` on FAT.
const PROTECTED: [&str; 10] =
    [".git", "git~1", ".hg", ".svn", ".jj", ".ssh", ".envrc", ".vscode", ".idea", IGNORE_FILE];

pub(crate) fn as_path(path: &[u8]) -> &Path {
    Path::new(OsStr::from_bytes(path))
}

pub(crate) fn components(path: &[u8]) -> impl Iterator<Item = &[u8]> {
    path.split(|byte| *byte == b'/')
}

/// Returns the parent, which is empty at the top, and the last component.
pub(crate) fn split(path: &[u8]) -> (&[u8], &[u8]) {
    match path.iter().rposition(|byte| *byte == b'/') {
        Some(at) => (&path[..at], &path[at + 1..]),
        None => (&path[..0], path),
    }
}

/// Returns `a`, `a/b` and `a/b/c` for `a/b/c`.
pub(crate) fn prefixes(path: &[u8]) -> impl Iterator<Item = &[u8]> {
    let ends = (1..=path.len()).filter(move |end| matches!(path.get(*end), None | Some(b'/')));
    ends.map(move |end| &path[..end])
}

pub(crate) fn validate(path: &[u8]) -> Result<()> {
    for (depth, name) in components(path).enumerate() {
        if matches!(name, b"" | b"." | b"..") || name.len() > 255 || name.contains(&0) {
            return Err(Error::Outside(as_path(path).to_path_buf()));
        }
        if depth >= MAX_DEPTH {
            return Err(Error::TooMany);
        }
    }
    Ok(())
}

/// Whether the transfer itself creates entries of this name.
pub(crate) fn is_reserved(name: &[u8]) -> bool {
    name == CONFLICTS.as_bytes() || name.starts_with(STAGING_PREFIX.as_bytes())
}

/// Returns the shortest prefix of `path` that a server must not write to.
pub(crate) fn protected_prefix(path: &[u8]) -> Option<&[u8]> {
    prefixes(path).find(|prefix| {
        // Some file systems ignore case, and trailing dots and spaces.
        let name = String::from_utf8_lossy(split(prefix).1).to_uppercase().to_lowercase();
        let name = name.trim_end_matches(['.', ' ']);
        PROTECTED.contains(&name) || is_reserved(name.as_bytes())
    })
}

/// Whether a link at `path` points into the directory. `..` is accepted only at the start of the
/// target, because any name before it could be a link to a higher directory.
pub(crate) fn stays_inside(path: &[u8], target: &[u8]) -> bool {
    let steps = || components(target).filter(|name| !matches!(*name, b"" | b"."));
    let up = steps().take_while(|name| *name == b"..").count();
    !target.starts_with(b"/")
        && up < components(path).count()
        && steps().skip(up).all(|name| name != b"..")
}

/// Whether a link points to installed software, like those of Python's venv and of Automake.
pub(crate) fn is_system_file(target: &[u8]) -> bool {
    (target.starts_with(b"/usr/") || target.starts_with(b"/bin/"))
        && components(target).all(|name| name != b"..")
}
