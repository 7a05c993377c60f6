//! Finds the files that a job has open or mapped, and describes them for another node.

use super::identity::Identity;
use crate::job_files::blocked::Blocked;
use crate::job_files::candidate::{link_to, open_regular, pin, Candidate};
use crate::job_files::digest::{path_of, Cache, FileDigest};
use crate::job_files::links::{is_deleted, is_replaced, Link};
use holon_api::arg::Arg;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fs::{self, File, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

pub(super) const ACL_ATTRIBUTE: &str = "system.posix_acl_access";

/// A regular file, directory or named pipe that a job uses.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct UsedFile {
    pub(crate) path: Arg,
    /// For a placeholder, that of the file on the disk node.
    pub(crate) identity: Identity,
    /// Its type and permissions.
    pub(crate) mode: u32,
    pub(crate) owner: (u32, u32),
    pub(crate) acl: Option<Vec<u8>>,
    /// The length and hash of its content, if the job takes that along.
    pub(crate) content: Option<(u64, [u64; 2])>,
    /// Whether the job has it open for writing.
    pub(crate) is_written: bool,
    /// Whether it is the program of one of the job's processes.
    #[serde(default)]
    pub(crate) is_executed: bool,
}

impl UsedFile {
    pub(crate) fn path(&self) -> &Path {
        path_of(&self.path)
    }

    pub(super) fn digest(&self) -> Option<FileDigest> {
        self.content.map(|(_, hash)| FileDigest::new(self.path.clone(), hash))
    }

    /// Whether the job can return to its copy if the file is gone. Writes to that would be lost.
    pub(crate) fn is_replaceable(&self) -> bool {
        self.content.is_some() && !self.is_written
    }

    pub(crate) fn kind(&self) -> u32 {
        self.mode & libc::S_IFMT
    }
}

/// A file behind the links of a job's processes in `/proc`.
pub(crate) struct Found {
    pub(crate) path: PathBuf,
    /// An `O_PATH` descriptor.
    pub(crate) pinned: File,
    pub(crate) data: Metadata,
    pub(crate) access: Access,
}

/// The ways in which the processes use one file.
#[derive(Default)]
pub(crate) struct Access {
    /// Also set for a working directory.
    pub(crate) is_mapped: bool,
    /// Whether one of its descriptors is only for reading.
    pub(crate) is_read: bool,
    pub(super) is_written: bool,
    is_executed: bool,
}

impl Found {
    pub(crate) fn describe(&self, digests: &Cache, has_content: bool) -> io::Result<UsedFile> {
        let Self { path, pinned, access, .. } = self;
        let data = pinned.metadata()?;
        let digest = has_content.then(|| digests.of(&open_regular(pinned)?, path)).transpose()?;
        Ok(UsedFile {
            path: path.as_os_str().into(),
            identity: Identity::of(&data),
            mode: data.mode() & (libc::S_IFMT | 0o777),
            owner: (data.uid(), data.gid()),
            acl: xattr::get_deref(link_to(pinned), ACL_ATTRIBUTE).ok().flatten(),
            content: digest.map(|it| (data.len(), it.hash)),
            is_written: access.is_written,
            is_executed: access.is_executed,
        })
    }
}

/// The files with a wanted path that are not on NFS. The list is exact only if the job is frozen.
pub(crate) fn find(
    job: &Candidate,
    is_wanted: impl Fn(&Path) -> bool,
) -> Result<Vec<Found>, Blocked> {
    find_unless(job, is_wanted, |_| false)
}

/// Like [`find`], without the files behind the links for which `is_known` holds.
pub(super) fn find_unless(
    job: &Candidate,
    is_wanted: impl Fn(&Path) -> bool,
    mut is_known: impl FnMut(&Link) -> bool,
) -> Result<Vec<Found>, Blocked> {
    let nfs: Vec<PathBuf> = job.nfs.iter().map(|mount| mount.path()).collect();
    let is_local = |path: &Path| path.is_absolute() && !nfs.iter().any(|top| path.starts_with(top));
    let is_wanted = |path: &Path| is_local(path) && is_wanted(path);
    let new = job.described_links_to(is_wanted)?.into_iter().filter(|link| !is_known(link));
    Ok(behind(&Vec::from_iter(new.map(|link| link.path)), is_wanted))
}

fn behind(links: &[PathBuf], is_wanted: impl Fn(&Path) -> bool) -> Vec<Found> {
    let mut all: BTreeMap<(PathBuf, Option<u64>), Found> = BTreeMap::new();
    for link in links {
        let is_descriptor = link.parent().is_some_and(|parent| parent.ends_with("fd"));
        let is_executed = link.ends_with("exe");
        // All processes map the same libraries, and opening each again would add to the downtime.
        let is_mapped =
            |path: &Path| all.get(&(path.to_owned(), None)).is_some_and(|it| it.access.is_mapped);
        let is_new =
            |path: &Path| (is_descriptor || is_executed || !is_mapped(path)) && is_wanted(path);
        // While the job runs, the process or its file may be gone.
        let Some((path, pinned)) = pin(link, is_new) else { continue };
        let Ok(data) = pinned.metadata() else { continue };
        if is_deleted(&path) && !is_replaced(&path, &pinned) {
            continue;
        }
        // Several versions of a deleted file can have the same path.
        let key = (path.clone(), is_deleted(&path).then_some(data.ino()));
        let new = Found { path, pinned, data, access: Access::default() };
        let access = &mut all.entry(key).or_insert(new).access;
        if is_descriptor {
            // The mode of the link shows that of the open file, and is 0 for `O_PATH`.
            let mode = fs::symlink_metadata(link).map_or(0, |it| it.mode() & 0o600);
            access.is_read |= mode == 0o400;
            access.is_written |= mode & 0o200 != 0;
        } else {
            access.is_mapped = true;
            access.is_executed |= is_executed;
        }
    }
    all.into_values().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_file_is_listed_once_with_all_of_its_uses() -> io::Result<()> {
        let top = tempfile::tempdir()?;
        let (top, program) = (top.path().canonicalize()?, std::env::current_exe()?);
        let path = top.join("data");
        let open = [File::create(&path)?, File::open(&path)?, tempfile::tempfile_in(&top)?];
        // A deleted file that its group can write is no old library.
        open[2].set_permissions(std::os::unix::fs::PermissionsExt::from_mode(0o660))?;
        let links: Vec<_> = open.iter().map(link_to).chain(["/proc/self/exe".into()]).collect();
        let uses = |is_wanted: &dyn Fn(&Path) -> bool| {
            let of = |Found { path, access: it, .. }| {
                (path, [it.is_mapped, it.is_executed, it.is_read, it.is_written])
            };
            Vec::from_iter(behind(&links, is_wanted).into_iter().map(of))
        };
        assert_eq!(uses(&|it| it.starts_with(&top)), [(path, [false, false, true, true])]);
        assert_eq!(uses(&|it| it == program), [(program.clone(), [true, true, false, false])]);
        Ok(())
    }

    #[test]
    fn a_file_that_many_processes_map_is_opened_once() {
        let looks = |count| {
            let looks = std::cell::Cell::new(0_u32);
            let is_wanted = |_: &Path| {
                looks.set(looks.get() + 1);
                true
            };
            assert_eq!(behind(&vec![PathBuf::from("/proc/self/root"); count], is_wanted).len(), 1);
            looks.get()
        };
        assert_eq!(looks(9), looks(1));
    }
}
