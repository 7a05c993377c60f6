//! Creates the stubs of a job on its new home, and has the module trap them. The job has no process
//! there yet, so nothing else changes these directories.

use super::listing::{Directory, Entry};
use super::open_below;
use crate::init::portable::{below, is_provided, WRITABLE_ROOT};
use crate::job_files::candidate::link_to;
use crate::job_files::copy::stub;
use crate::job_files::digest::path_of;
use anyhow::{ensure, Context, Result};
use holon_uapi::continuity::{TRAP_ABOVE_STUB, TRAP_STUB, TRAP_UNLISTED, TRAP_WRITABLE};
use nix::errno::Errno;
use nix::sys::stat::{mkdirat, Mode};
use nix::unistd::symlinkat;
use std::collections::BTreeSet;
use std::fs::{self, File, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{chown, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

/// Sets a trap of a kind on an entry, which has this path in the job.
pub(super) type Trap<'a> = &'a dyn Fn(&File, u32, &Path) -> Result<()>;

/// A listing from which [`create`] has made the stubs of the job with this root directory.
pub(super) fn stored(root: &Path, listing: &str) -> Result<Vec<Directory>> {
    match fs::read(below(root, listing)) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
        bytes => Ok(serde_json::from_slice(&bytes?)?),
    }
}

/// Adds the listed directories to a job's root, with a stub for each entry that is missing.
pub(super) fn create(root: &File, all: &[Directory], trap: Trap<'_>) -> Result<()> {
    // Nothing is mounted below this, so no path leads out of the job's own tmpfs.
    let top = open_below(root, Path::new(WRITABLE_ROOT))?;
    for path in all.iter().map(|it| path_of(&it.path)) {
        let Some((parent, name)) = path.parent().zip(path.file_name()) else { continue };
        match open_below(&top, parent).and_then(|it| mkdirat(it, name, Mode::empty())) {
            Err(Errno::EEXIST) => {}
            made => made.with_context(|| path.display().to_string())?,
        }
    }
    for listed in all {
        let path = path_of(&listed.path);
        let directory = open_below(if path == Path::new("/dev") { root } else { &top }, path)?;
        fill(&directory, listed, trap).with_context(|| path.display().to_string())?;
    }
    Ok(())
}

fn fill(directory: &File, listed: &Directory, trap: Trap<'_>) -> Result<()> {
    let path = path_of(&listed.path);
    ensure!(directory.metadata()?.is_dir(), "not a directory");
    for (name, entry) in listed.entries.iter().flatten() {
        let name = path_of(name);
        let made = match entry {
            _ if is_provided(&path.join(name)) => continue,
            Entry::Link(to) => symlinkat(path_of(to), directory, name).map_err(io::Error::from),
            _ => stub::create(directory, name.as_os_str(), matches!(entry, Entry::Directory)),
        };
        match made {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => continue,
            made => made?,
        }
        if !matches!(entry, Entry::Link(_)) {
            trap(&open_below(directory, name)?, TRAP_STUB, &path.join(name))?;
        }
    }
    // Unlike the others, this one is not mounted read-only, so it has to remain root's.
    if path == Path::new("/dev") {
        return Ok(());
    }
    chown(link_to(directory), Some(listed.uid), Some(listed.gid))?;
    fs::set_permissions(link_to(directory), Permissions::from_mode(listed.mode))?;
    match listed {
        Directory { entries: None, .. } => trap(directory, TRAP_UNLISTED, path),
        Directory { is_writable: true, .. } => trap(directory, TRAP_WRITABLE, path),
        _ => Ok(()),
    }
}

/// Creates the stub on which a place is mounted in a copy, and the way to it. The job's root is
/// built before the copy is filled.
pub(crate) fn create_mount_point(copy: &Path, path: &Path, is_directory: bool) -> Result<()> {
    let (top, mut way) = (File::open(copy)?, Vec::from_iter(path.ancestors()));
    way.reverse();
    for step in way {
        let Some((parent, name)) = step.parent().zip(step.file_name()) else { continue };
        let parent = open_below(&top, parent)?;
        let made = match step == path {
            true => stub::create(&parent, name, is_directory),
            false => mkdirat(&parent, name, Mode::S_IRWXU).map_err(io::Error::from),
        };
        made.or_else(|it| if it.kind() == ErrorKind::AlreadyExists { Ok(()) } else { Err(it) })?;
    }
    Ok(())
}

/// Traps the stubs in the private copy of a directory, which the job sees at `place`. Those that
/// are `covered` are mount points.
pub(super) fn trap_in_copy(
    copy: &Path,
    place: &Path,
    covered: &[&Path],
    trap: Trap<'_>,
) -> Result<()> {
    let top = File::open(copy)?;
    let (mut pending, mut above) = (vec![PathBuf::new()], BTreeSet::new());
    while let Some(parent) = pending.pop() {
        let directory = open_below(&top, &parent)?;
        for entry in fs::read_dir(link_to(&directory))? {
            let entry = entry?;
            let (data, path) = (entry.metadata()?, parent.join(entry.file_name()));
            if stub::is_stub(data.uid()) {
                if !covered.contains(&&*place.join(&path)) {
                    trap(&open_below(&top, &path)?, TRAP_STUB, &place.join(path))?;
                }
                above.extend(parent.ancestors().map(PathBuf::from));
            } else if data.is_dir() {
                pending.push(path);
            }
        }
    }
    // The top is a mount point in the job, and cannot be renamed anyway.
    above.remove(Path::new(""));
    above.iter().try_for_each(|it| trap(&open_below(&top, it)?, TRAP_ABOVE_STUB, &place.join(it)))
}
