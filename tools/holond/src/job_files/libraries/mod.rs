//! The files in `/usr`, `/etc` and similar directories that a portable job has open or mapped.
//!
//! The job must find the same content in them on its new home. During a rolling upgrade that node
//! has other versions of some programs and libraries, so it gets copies of the job's. Their paths
//! lead to the new versions, as they would after an upgrade on a single machine.

pub(crate) mod identity;
pub(crate) mod restore;
pub(crate) mod save;
pub(crate) mod store;
pub(crate) mod survey;

use super::blocked::{refusal, Blocked, Cause};
use super::candidate::{open_regular, pin, Candidate};
use super::digest::FileDigest;
use super::disk_node;
use super::JobFiles;
use crate::init::portable::{CONFIGURATION, SYSTEM};
use crate::rpc::request;
use anyhow::{Context, Result};
use ckpt::object::fs::{may_be_copied, COPIES_DIR, DELETED_SUFFIX, RETURNED_COPIES_DIR};
use nix::sys::statfs::{fstatfs, TMPFS_MAGIC};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, HashMap};
use std::fs::{File, Metadata};
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use survey::UsedFile;

/// Where a portable job has files that come from its home, besides [`SYSTEM`].
const OTHER_DIRS: [&str; 5] = [COPIES_DIR, RETURNED_COPIES_DIR, "/etc", "/run", "/var/lib"];

/// Asks the next home of a job where the job will find each of these files.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct ProvideSoftware {
    job: u32,
    files: Vec<UsedFile>,
}
request!(ProvideSoftware => Vec<Provided>, urgent);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Provided {
    /// The receiver's own file has the same content.
    Own,
    Copy,
    /// The sender has to write the content to the copy.
    EmptyCopy,
}

/// Whether a portable job gets the file at this path from its home's installation.
pub(crate) fn is_system_path(path: &Path) -> bool {
    SYSTEM.iter().chain(&OTHER_DIRS).any(|top| path.starts_with(top))
}

/// Whether the path of an open file, as `/proc` shows it, is that of a deleted file.
pub(super) fn is_deleted(path: &Path) -> bool {
    path.as_os_str().as_encoded_bytes().ends_with(DELETED_SUFFIX)
}

/// Whether the file has been deleted, and the module expects a copy of it. Other deleted files are
/// either shared memory, which is in the image, or prevent the move.
pub(crate) fn is_replaced(path: &Path, file: &File) -> bool {
    let is_packaged =
        |it: Metadata| it.is_file() && it.nlink() == 0 && may_be_copied(it.uid(), it.mode());
    is_deleted(path)
        && file.metadata().is_ok_and(is_packaged)
        && fstatfs(file).is_ok_and(|it| it.filesystem_type() != TMPFS_MAGIC)
}

/// Whether the new home can get a copy of a listed file. It has to have any other itself, unless
/// that is part of the job's copy of `/etc`.
pub(crate) fn can_be_copied(file: &UsedFile) -> bool {
    let mut tops = SYSTEM.iter().chain(&[COPIES_DIR, RETURNED_COPIES_DIR]);
    let is_software = tops.any(|top| file.path().starts_with(top));
    // A copy from an exported checkpoint belongs to the job's user, who cannot change it.
    file.path().starts_with(COPIES_DIR)
        || (is_software || is_deleted(file.path())) && file.may_be_copied()
}

/// The files, each with an `O_PATH` descriptor. The list is exact only if the job is frozen.
pub(crate) fn list(it: &JobFiles, job: &Candidate) -> Result<Vec<(UsedFile, File)>, Blocked> {
    let described =
        |(path, file): (PathBuf, File)| describe(it, &path, &file).map(|used| (used, file));
    find(job)?.into_iter().map(described).collect()
}

/// Like [`list`], but with only the path of each file.
pub(crate) fn find(job: &Candidate) -> Result<Vec<(PathBuf, File)>, Blocked> {
    let nfs: Vec<PathBuf> = job.nfs.iter().map(|mount| mount.path()).collect();
    let carried = super::carry::moving::directories(job);
    let scratch = crate::job::namespaces::scratch(&job.record).paths;
    let is_carried = |path: &Path| {
        carried.iter().any(|it| path.starts_with(it.path()))
            || scratch.iter().any(|it| path.starts_with(it))
    };
    let is_system = |path: &Path| {
        (is_deleted(path) || is_system_path(path) && !is_carried(path))
            && !nfs.iter().any(|top| path.starts_with(top))
    };
    // Several versions of a deleted file can have the same path.
    let mut found = BTreeMap::new();
    for link in job.links()? {
        let is_new = |path: &Path| !found.contains_key(&(path.to_owned(), None));
        // While the job runs, the process or its file may be gone.
        let Some((path, file)) = pin(&link, |it| is_system(it) && is_new(it)) else { continue };
        let Ok(data) = file.metadata() else { continue };
        // The new home would open its own pipe of that name, which other programs may be using.
        if data.file_type().is_fifo() && !is_deleted(&path) {
            let why = format!("it has the named pipe {} open", path.display());
            return Err(Blocked::new(Cause::Job, why).fix("move the job when it has closed that"));
        }
        if data.is_file() && !is_deleted(&path) || is_replaced(&path, &file) {
            let version = is_deleted(&path).then_some(data.ino());
            found.insert((path, version), file);
        }
    }
    Ok(found.into_iter().map(|((path, _), file)| (path, file)).collect())
}

/// Describes a file that [`find`] has returned.
pub(crate) fn describe(it: &JobFiles, path: &Path, pinned: &File) -> Result<UsedFile, Blocked> {
    let used = open_regular(pinned).and_then(|open| UsedFile::with_content(it, &open, path));
    let used = used.with_context(|| path.display().to_string());
    used.map_err(|error| Blocked::new(Cause::Job, error))
}

fn is_configuration(path: &Path) -> bool {
    CONFIGURATION.directories.iter().any(|it| path.starts_with(it.1))
}

/// The digests of the files that a node must have to become the job's home.
pub(crate) fn required(it: &JobFiles, job: &Candidate) -> Result<Vec<FileDigest>, Blocked> {
    let files = list(it, job)?.into_iter().map(|(file, _)| file);
    let files = files.filter(|it| !can_be_copied(it) && !is_configuration(it.path()));
    Ok(files.filter_map(|it| it.digest()).collect())
}

/// The files that the target of one move has been asked for.
pub(crate) struct Provider<'a> {
    it: &'a JobFiles,
    job: &'a Candidate,
    to: u32,
    /// What the job is going to open in place of each: the same path, or that of a copy.
    provided: HashMap<UsedFile, UsedFile>,
}

impl<'a> Provider<'a> {
    pub(crate) fn new(it: &'a JobFiles, job: &'a Candidate, to: u32) -> Self {
        Self { it, job, to, provided: HashMap::new() }
    }

    /// Sends the copies that the target lacks, and returns what it must now find in the job's root.
    /// In the freeze this makes a request only if the job has opened further files.
    pub(crate) fn provide(&mut self) -> Result<Vec<FileDigest>, Blocked> {
        let (all, job) = (list(self.it, self.job)?, self.job.record.job);
        // A service gets the new home's `/etc`, which may differ.
        let may_differ =
            |it: &UsedFile| self.job.record.is_service() && is_configuration(it.path());
        let is_new = |file: &UsedFile| {
            (can_be_copied(file) || may_differ(file) && file.may_be_copied())
                && !self.provided.contains_key(file)
        };
        let new: Vec<_> = all.iter().filter(|(file, _)| is_new(file)).collect();
        if !new.is_empty() {
            let files = new.iter().map(|(file, _)| file.clone()).collect();
            let replies = self.it.ask_target(self.to, &ProvideSoftware { job, files }, &[])?;
            for ((file, pinned), provided) in new.into_iter().zip(replies) {
                let opened = match provided {
                    Provided::Own => file.clone(),
                    _ => file.copy_at(&self.job.record, self.to),
                };
                if provided == Provided::EmptyCopy {
                    disk_node::send_content(self.it, (job, self.to), &opened, pinned)?;
                }
                self.provided.insert(file.clone(), opened);
            }
        }
        Ok(all
            .iter()
            .filter_map(|(file, _)| self.provided.get(file).unwrap_or(file).digest())
            .collect())
    }
}

/// Registers the request handler of this module.
pub(crate) fn register(handle: &Arc<JobFiles>) {
    handle.cluster.handlers.add(handle, |it, ProvideSoftware { job, files }, _| {
        let provide = |file: &UsedFile| {
            provide(it, job, file).with_context(|| format!("cannot copy {}", file.path().display()))
        };
        files.iter().map(provide).collect::<Result<_>>().map_err(refusal)
    });
}

fn provide(it: &JobFiles, job: u32, file: &UsedFile) -> Result<Provided> {
    let copy = file.copy_at(&disk_node::arriving(it, job)?.0, it.node.own());
    let digest = file.digest().context("it has no content")?;
    let place = store::place(it, job, copy.path())?;
    // The module prefers a copy, so one from an earlier request has to be brought up to date.
    if !place.exists() && it.digests.compare(Path::new("/"), &[digest]).is_ok() {
        return Ok(Provided::Own);
    }
    store::create(&place, &copy)?;
    let is_complete = store::fill(&place, &copy, &it.digests)?;
    Ok(if is_complete { Provided::Copy } else { Provided::EmptyCopy })
}
