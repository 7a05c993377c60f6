//! Lists a local directory recursively, without following symbolic links.

use std::collections::BTreeSet;
use std::fs::{self, DirEntry, Permissions};
use std::io;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;

use holon_filetree::names::{self, as_path};

use crate::entry::{Entry, Kind, Stamp, MAX_ENTRIES};
use crate::error::{Context, Error, Result};
use crate::ignore::Ignore;
use crate::report::{Reason, Report};
use crate::times;

/// Lists what a client sends, and notes what it cannot.
pub(crate) fn sources(root: &Path, report: &mut Report) -> Result<Vec<Entry>> {
    let ignore = Ignore::load(root)?;
    // The user has asked for this directory to be sent, but may not think of those inside it.
    let sends_encrypted = is_encrypted(&root.join("."));
    if sends_encrypted {
        report.note(b".", Reason::SentInClear);
    }
    walk(root, &mut |entry| {
        let is_directory = entry.kind == Kind::Directory;
        if names::is_reserved(names::split(&entry.path).1)
            || ignore.matches(&entry.path, is_directory)
        {
            return Ok(false);
        }
        let is_closed = is_directory && !can_list(root, entry);
        let refusal = entry.refusal_by_server().or(is_closed.then_some(Reason::Unreadable));
        let is_withheld = !sends_encrypted && is_encrypted(&root.join(as_path(&entry.path)));
        let refusal = refusal.or(is_withheld.then_some(Reason::Encrypted));
        if let Some(reason) = refusal {
            report.note(&entry.path, reason);
        }
        Ok(refusal.is_none())
    })
}

/// Whether fscrypt encrypts an entry.
pub fn is_encrypted(path: &Path) -> bool {
    use rustix::fs::{statx, AtFlags, StatxAttributes, StatxFlags, CWD};
    let flags = AtFlags::SYMLINK_NOFOLLOW | AtFlags::STATX_DONT_SYNC;
    statx(CWD, path, flags, StatxFlags::empty())
        .is_ok_and(|it| it.stx_attributes.contains(StatxAttributes::ENCRYPTED))
}

/// Returns the last components of the client's own links to the outside, in lower case.
pub(crate) fn outside_links(root: &Path, ignore: &Ignore) -> Result<BTreeSet<Vec<u8>>> {
    let mut found = BTreeSet::new();
    walk(root, &mut |entry| {
        if entry.refusal_by_server() == Some(Reason::OutsideLink) {
            found.insert(names::split(&entry.path).1.to_ascii_lowercase());
        }
        Ok(entry.kind == Kind::Directory
            && !ignore.matches(&entry.path, true)
            && can_list(root, entry))
    })?;
    Ok(found)
}

pub(crate) fn can_list(root: &Path, entry: &Entry) -> bool {
    let access = rustix::fs::Access::READ_OK | rustix::fs::Access::EXEC_OK;
    rustix::fs::access(root.join(as_path(&entry.path)), access).is_ok()
}

/// Lists a workspace, and gives the owner access to entries that the job has closed.
pub(crate) fn workspace(root: &Path) -> Result<Vec<Entry>> {
    walk(root, &mut |entry| {
        if matches!(entry.kind, Kind::Directory | Kind::File)
            && entry.mode & 0o777 != entry.permissions()
        {
            let path = root.join(as_path(&entry.path));
            let mode = Permissions::from_mode(entry.permissions());
            fs::set_permissions(&path, mode).context("change the mode of", &path)?;
        }
        Ok(true)
    })
}

/// Lists the entries that `accept` selects, and enters the directories among them.
pub(crate) fn walk(
    root: &Path,
    accept: &mut dyn FnMut(&Entry) -> Result<bool>,
) -> Result<Vec<Entry>> {
    let mut listing = Vec::new();
    let mut prefixes: Vec<Vec<u8>> = vec![Vec::new()];
    while let Some(prefix) = prefixes.pop() {
        let dir = root.join(as_path(&prefix));
        for child in fs::read_dir(&dir).context("list", &dir)? {
            let entry = match child.and_then(|child| describe(&prefix, &child)) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                entry => entry.context("list", &dir)?,
            };
            if !accept(&entry)? {
                continue;
            }
            if listing.len() == MAX_ENTRIES {
                return Err(Error::TooMany);
            }
            if entry.kind == Kind::Directory {
                prefixes.push([entry.path.as_slice(), b"/"].concat());
            }
            listing.push(entry);
        }
    }
    listing.sort_unstable_by(|a, b| a.path.cmp(&b.path));
    Ok(listing)
}

fn describe(prefix: &[u8], child: &DirEntry) -> io::Result<Entry> {
    let meta = child.metadata()?;
    let (kind, size, mtime) = if meta.is_file() {
        (Kind::File, meta.len(), times::modified(&meta))
    } else if meta.is_dir() {
        (Kind::Directory, 0, 0)
    } else if meta.is_symlink() {
        (Kind::Symlink(fs::read_link(child.path())?.into_os_string().into_vec()), 0, 0)
    } else {
        (Kind::Special, 0, 0)
    };
    let path = [prefix, child.file_name().as_bytes()].concat();
    let (mode, stamp) = (meta.mode() & 0o7777, Stamp::of(&meta));
    Ok(Entry { path, kind, mode, size, mtime, stamp, inode: meta.ino() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encrypted_entries_are_sent_only_from_an_encrypted_directory() {
        holon_simkit::needs_root!();
        holon_simkit::encryption::with_encryption(|top| {
            for (name, reason) in
                [("mixed", Reason::Encrypted), ("mixed/secret", Reason::SentInClear)]
            {
                let mut report = Report::default();
                let all = sources(&top.join(name), &mut report).expect("listed");
                assert_eq!(Vec::from_iter(all.into_iter().map(|it| it.path)), [b"file"]);
                assert_eq!(Vec::from_iter(report.notes.iter().map(|it| it.reason)), [reason]);
            }
        });
    }
}
