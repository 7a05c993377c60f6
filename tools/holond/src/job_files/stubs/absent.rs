//! Surrounds the files of a portable job with the names that its first home has there.
//!
//! Links are recreated, so a directory is found by every name that leads to it. Any other entry is
//! a stub that is absent for the job, and whose lookup [is reported](crate::job::absent).

use super::create;
use super::listing::{self, may_list, Directory, Entry};
use super::search::with_ancestors;
use crate::cluster::record::{JobRecord, LOG_DIR};
use crate::host::{mounts, rights};
use crate::init::portable::{below, ABSENT_LISTING, WRITABLE_ROOT};
use crate::job::absent::UNSEEN;
use crate::job::environments::resolve;
use crate::job_files::candidate::link_to;
use crate::job_files::digest::path_of;
use crate::kernel::Device;
use anyhow::{Context, Result};
use holon_api::arg::Arg;
use holon_uapi::continuity::{TRAP_ABSENT, TRAP_STUB};
use nix::fcntl::AT_FDCWD;
use nix::sys::stat::{utimensat, UtimensatFlags};
use std::fs::{self, File};
use std::path::{Path, PathBuf};

/// Where programs look for their settings and libraries, below the home directory.
const IN_HOME: [&str; 3] = ["", ".config", ".local"];

/// Lists the directories around the files of a job that is starting on this node.
pub(super) fn list(record: &JobRecord) -> Result<Vec<Directory>> {
    let nfs = mounts::nfs_of("self")?.into_iter().map(|it| it.path());
    let whole = Vec::from_iter(nfs.chain(record.carried.iter().map(|it| it.path().into())));
    let links = Vec::from_iter(record.given.ways.iter().map(path_of));
    let places = record.given.places.iter().map(|it| path_of(&it.0));
    let tops = whole.iter().map(PathBuf::as_path).chain(places).chain(links.iter().copied());
    let fixed = [Path::new(LOG_DIR), Path::new("/var/lib/holon")];
    let parents = tops.chain(fixed).filter_map(Path::parent).map(PathBuf::from);
    let all: Vec<_> = rights::as_user(&record.account, || {
        let home =
            IN_HOME.iter().filter_map(|it| resolve(&Path::new(&record.account.home).join(it)));
        let mut paths = with_ancestors(parents.chain(home.map(|it| it.path)));
        // The sockets and devices there belong to a node, and are not a job's files.
        let is_runtime = |path: &Path| path.starts_with("/run") || path.starts_with("/dev");
        let is_whole = |path: &Path| whole.iter().any(|top| path.starts_with(top));
        paths.retain(|path| may_list(path) && !is_runtime(path) && !is_whole(path));
        let read = |path: &PathBuf| {
            let mut directory = Directory::read(path)?;
            directory.entries.get_or_insert_with(|| known_links(path, &links));
            Some(directory)
        };
        Ok(paths.iter().filter_map(read).collect())
    })?;
    listing::check(&all).map(|()| all)
}

/// Stands in for the entries of a directory that cannot be listed.
fn known_links(directory: &Path, links: &[&Path]) -> Vec<(Arg, Entry)> {
    let entry =
        |link: &&Path| Some((link.file_name()?.into(), Entry::of_link(fs::read_link(link).ok()?)));
    links.iter().filter(|it| it.parent() == Some(directory)).filter_map(entry).collect()
}

/// Creates the links and stubs in the root of a job that has no process yet.
pub(super) fn create(
    device: &Device,
    record: &JobRecord,
    root: &File,
    listed: &[Directory],
) -> Result<()> {
    let mut all = listed.to_vec();
    if record.account.uid != 0 {
        listing::confine(&mut all);
    }
    let trap = |entry: &File, kind, path: &Path| {
        if kind != TRAP_STUB {
            return Ok(());
        }
        utimensat(AT_FDCWD, &link_to(entry), &UNSEEN, &UNSEEN, UtimensatFlags::FollowSymlink)?;
        let added = device.add_trap(record.job, entry, TRAP_ABSENT, path);
        added.with_context(|| format!("cannot make a stub of {}", path.display()))
    };
    create::create(root, &all, &trap)?;
    let path = below(&below(&link_to(root), WRITABLE_ROOT), ABSENT_LISTING);
    Ok(fs::write(path, serde_json::to_vec(listed)?)?)
}
