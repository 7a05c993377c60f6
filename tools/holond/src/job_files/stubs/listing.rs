//! Lists the directories around those that an ordinary job carries. The job has no mounts of its
//! own, so its paths are the daemon's. Checkpoints store these types.

use super::check_path;
use super::search::{searched, with_ancestors};
use crate::cluster::record::LOG_DIR;
use crate::host::encryption::is_encrypted;
use crate::host::rights;
use crate::init::portable::{is_provided, SERVICES};
use crate::job::carried::ENTRIES_MAX;
use crate::job_files::candidate::Candidate;
use crate::job_files::digest::path_of;
use anyhow::{ensure, Result};
use holon_api::arg::Arg;
use nix::fcntl::{AtFlags, AT_FDCWD};
use nix::unistd::{faccessat, AccessFlags};
use serde::{Deserialize, Serialize};
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// A larger directory is not listed, because its stubs would be created while the job is frozen.
const NAMES_MAX: usize = 4096;
/// tmpfs needs a page for a longer link, which therefore becomes a stub.
const LINK_LEN_MAX: usize = 127;

/// A directory that is not carried, but that the job can pass through.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Directory {
    pub(super) path: Arg,
    pub(super) mode: u32,
    pub(super) uid: u32,
    pub(super) gid: u32,
    /// Whether the job's user may create entries in the original.
    pub(super) is_writable: bool,
    /// `None` if the user cannot list it, it is too large, or its names are encrypted.
    pub(super) entries: Option<Vec<(Arg, Entry)>>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Entry {
    Directory,
    Link(Arg),
    Other,
}

impl Entry {
    pub(super) fn of_link(target: PathBuf) -> Self {
        match target.as_os_str().len() <= LINK_LEN_MAX {
            true => Self::Link(target.as_os_str().into()),
            false => Self::Other,
        }
    }
}

/// Lists every directory that the job's root will have, and those that its programs search. Each
/// comes after its parent.
pub(super) fn around(job: &Candidate, carried: &[PathBuf]) -> Result<Vec<Directory>> {
    let mounted: Vec<_> = job.nfs.iter().map(|it| it.path()).chain(carried.to_vec()).collect();
    let fixed = SERVICES.iter().chain(&["/dev", LOG_DIR]).map(PathBuf::from);
    let places = Vec::from_iter(job.software.places.iter().map(|it| it.path().to_owned()));
    let links = job.environments.links.iter().filter_map(|it| it.parent()).map(PathBuf::from);
    let mounted = [mounted, places].concat();
    let mut paths = with_ancestors(fixed.chain(mounted.clone()).chain(links).chain(searched(job)));
    paths.retain(|path| may_list(path) && !mounted.iter().any(|top| path.starts_with(top)));
    let all: Vec<_> = rights::as_user(&job.record.account, || {
        Ok(paths.iter().filter_map(|path| Directory::read(path)).collect())
    })?;
    check(&all).map(|()| all)
}

pub(super) fn may_list(path: &Path) -> bool {
    !is_provided(path) && !path.parent().is_some_and(|it| it.starts_with("/dev"))
}

impl Directory {
    /// `None` if there is no such directory, or the caller cannot reach it.
    pub(super) fn read(path: &Path) -> Option<Self> {
        let data = fs::symlink_metadata(path).ok().filter(fs::Metadata::is_dir)?;
        let may = |access| faccessat(AT_FDCWD, path, access, AtFlags::AT_EACCESS).is_ok();
        // The copy has no ACL, and only this user sees it.
        let allowed = [AccessFlags::R_OK, AccessFlags::X_OK].into_iter().filter(|it| may(*it));
        let has_acl = xattr::get(path, "system.posix_acl_access").is_ok_and(|it| it.is_some());
        let granted: u32 = allowed.filter(|_| has_acl).map(|it| it.bits().cast_unsigned()).sum();
        Some(Self {
            path: path.as_os_str().into(),
            mode: data.mode() & !libc::S_IFMT | granted,
            uid: data.uid(),
            gid: data.gid(),
            is_writable: may(AccessFlags::W_OK),
            // The logs of other jobs are many, and rarely wanted.
            entries: (path != Path::new(LOG_DIR) && !is_encrypted(path))
                .then(|| entries(path))
                .flatten(),
        })
    }
}

/// Whether this is a record of the node's logins, or a user's session bus. `tmux` and `screen` use
/// them for each window if they exist, so a stub would make the whole session wait.
fn is_of_logins(path: &Path) -> bool {
    let is_bus = path.ends_with("bus") && path.ancestors().nth(2) == Some(Path::new("/run/user"));
    is_bus || ["/run/utmp", "/var/log/wtmp"].iter().any(|it| path == Path::new(it))
}

/// The cache of SSSD, without which its library gets the same answers through a socket. With a
/// stub, each lookup of a user would wait, or be reported as a missing file.
const USER_CACHE: &str = "/var/lib/sss/mc";

fn entries(path: &Path) -> Option<Vec<(Arg, Entry)>> {
    let mut all: Vec<(Arg, Entry)> = Vec::new();
    for found in fs::read_dir(path).ok()?.take(NAMES_MAX + 1) {
        let found = found.ok()?;
        if is_of_logins(&found.path()) || found.path() == Path::new(USER_CACHE) {
            continue;
        }
        let kind = found.file_type().ok()?;
        let entry = match kind.is_symlink().then(|| fs::read_link(found.path())) {
            Some(Ok(target)) => Entry::of_link(target),
            _ if kind.is_dir() => Entry::Directory,
            _ => Entry::Other,
        };
        all.push((found.file_name().as_os_str().into(), entry));
    }
    all.sort_by(|a, b| a.0.as_bytes().cmp(b.0.as_bytes()));
    (all.len() <= NAMES_MAX).then_some(all)
}

/// Turns links into stubs where root's programs look for their files. A user who edits a checkpoint
/// could otherwise lead them to files of the job.
pub(super) fn confine(all: &mut [Directory]) {
    const OF_ROOT: [&str; 5] = ["/root", "/run", "/var/cache", "/var/db", "/var/lib"];
    for Directory { path, entries, .. } in all {
        for (name, entry) in entries.iter_mut().flatten() {
            let path = path_of(path).join(path_of(name));
            if matches!(entry, Entry::Link(_)) && OF_ROOT.iter().any(|top| path.starts_with(top)) {
                *entry = Entry::Other;
            }
        }
    }
}

/// Validates a listing, which may come from a user.
pub(super) fn check(all: &[Directory]) -> Result<()> {
    let entries = all.iter().flat_map(|it| &it.entries).flatten();
    ensure!(all.len() + entries.clone().count() <= ENTRIES_MAX, "more than {ENTRIES_MAX} entries");
    ensure!(all.is_sorted_by(|a, b| path_of(&a.path) < path_of(&b.path)), "wrong order");
    for path in all.iter().map(|it| path_of(&it.path)) {
        check_path(path)?;
        ensure!(may_list(path), "a system directory is listed");
    }
    let fits = |text: &[u8], len_max| (1..=len_max).contains(&text.len()) && !text.contains(&0);
    for (name, entry) in entries {
        let name = name.as_bytes();
        let is_plain = !name.contains(&b'/') && !matches!(name, b"." | b"..");
        ensure!(is_plain && fits(name, libc::NAME_MAX as usize), "invalid name");
        if let Entry::Link(target) = entry {
            ensure!(fits(target.as_bytes(), LINK_LEN_MAX), "invalid link");
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encrypted_names_are_not_listed() {
        holon_simkit::needs_root!();
        holon_simkit::encryption::with_encryption(|top| {
            let is_listed = |name| Directory::read(&top.join(name)).map(|it| it.entries.is_some());
            assert_eq!(["mixed", "mixed/secret"].map(is_listed), [Some(true), Some(false)]);
        });
    }
}
