//! Lists the files of its disk node that a job has open or mapped.

use super::identity::Identity;
use crate::cluster::record::JobRecord;
use crate::init::portable::{below, SYSTEM};
use crate::job_files::blocked::{Blocked, Cause};
use crate::job_files::candidate::{link_to, open_regular, pin, Candidate};
use crate::job_files::digest::{path_of, FileDigest};
use crate::job_files::disk_node::disk::{replaced_dir, REPLACED_DIR};
use crate::job_files::disk_node::temporary;
use crate::job_files::libraries::{is_deleted, is_replaced};
use crate::job_files::JobFiles;
use anyhow::{ensure, Context, Result};
use ckpt::object::fs::{may_be_copied, COPIES_DIR};
use holon_api::arg::Arg;
use nix::sys::statfs::{fstatfs, NFS_SUPER_MAGIC, TMPFS_MAGIC};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fs::{self, File, Metadata};
use std::io;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

pub(crate) const ACL_ATTRIBUTE: &str = "system.posix_acl_access";
/// The most content that one job takes along. A user can map a sparse file of any size.
const CONTENT_LEN_MAX: u64 = 4 << 30;

/// A regular file, directory or named pipe that a job uses.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct UsedFile {
    pub(crate) path: Arg,
    /// The file on the disk node.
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
    /// Describes a file by its own identity, and without its content.
    fn of(file: &File, data: &Metadata, path: &Path) -> Self {
        Self {
            path: path.as_os_str().into(),
            identity: Identity::of(data),
            mode: data.mode() & (libc::S_IFMT | 0o777),
            owner: (data.uid(), data.gid()),
            acl: xattr::get_deref(link_to(file), ACL_ATTRIBUTE).ok().flatten(),
            content: None,
            is_written: false,
            is_executed: false,
        }
    }

    /// Describes a regular file that is open for reading.
    pub(crate) fn with_content(it: &JobFiles, file: &File, path: &Path) -> io::Result<Self> {
        let (data, digest) = (file.metadata()?, it.digests.of(file, path)?);
        Ok(Self { content: Some((data.len(), digest.hash)), ..Self::of(file, &data, path) })
    }

    pub(crate) fn path(&self) -> &Path {
        path_of(&self.path)
    }

    pub(crate) fn digest(&self) -> Option<FileDigest> {
        self.content.map(|(_, hash)| FileDigest::new(self.path.clone(), hash))
    }

    pub(crate) fn may_be_copied(&self) -> bool {
        may_be_copied(self.owner.0, self.mode)
    }

    /// The same file at the path where the module looks for a copy of it.
    pub(crate) fn copy(&self) -> Self {
        Self { path: self.identity.copy_path(self.path()).as_os_str().into(), ..self.clone() }
    }

    /// Like [`Self::copy`], for a job whose home moves to the node in slot `to`.
    pub(crate) fn copy_at(&self, job: &JobRecord, to: u32) -> Self {
        let mut copy = self.copy();
        if job.disk_node() == Some(to) {
            copy.path = below(&replaced_dir(job.job), copy.path()).as_os_str().into();
        }
        copy
    }

    /// Whether the job can return to its copy if the file is gone. Writes to that would be lost.
    pub(crate) fn is_replaceable(&self) -> bool {
        self.content.is_some() && !self.is_written
    }

    pub(crate) fn kind(&self) -> u32 {
        self.mode & libc::S_IFMT
    }
}

/// Whether an upgrade may replace the file at this path, or has done so.
pub(crate) fn is_software(path: &Path) -> bool {
    SYSTEM.iter().chain(&["/etc", REPLACED_DIR, COPIES_DIR]).any(|top| path.starts_with(top))
}

/// How the processes of a job use one file.
#[derive(Clone, Copy, Default)]
struct Usage {
    has_content: bool,
    is_written: bool,
    is_executed: bool,
}

/// The files, and an `O_PATH` descriptor for each. The list is exact only if the job is frozen.
pub(crate) fn files(it: &JobFiles, job: &Candidate) -> Result<(Vec<UsedFile>, Vec<File>), Blocked> {
    let nfs: Vec<PathBuf> = job.nfs.iter().map(|mount| mount.path()).collect();
    let mut found: BTreeMap<PathBuf, (File, Usage)> = BTreeMap::new();
    for link in job.links()? {
        let is_descriptor = link.parent().is_some_and(|parent| parent.ends_with("fd"));
        let is_executed = link.ends_with("exe");
        let is_wanted = |path: &Path| {
            let is_known = !is_descriptor
                && !is_executed
                && found.get(path).is_some_and(|it| it.1.has_content);
            path.is_absolute() && !is_known && !nfs.iter().any(|top| path.starts_with(top))
        };
        let Some((path, file)) = pin(&link, is_wanted) else { continue };
        let path = match file.metadata() {
            Ok(data) if is_replaced(&path, &file) => Identity::of(&data).copy_path(&path),
            _ => path,
        };
        // The mode of the link shows that of the open file, and is 0 for `O_PATH`.
        let access = fs::symlink_metadata(&link).map_or(0, |it| it.mode() & 0o600);
        // A page fault cannot wait, so mapped files are copied. Open scripts and archives are too,
        // because the job could not return to them after an upgrade.
        let has_content = !is_descriptor || is_software(&path) && access == 0o400;
        let (_, usage) = found.entry(path).or_insert((file, Usage::default()));
        usage.has_content |= has_content;
        usage.is_executed |= is_executed;
        usage.is_written |= is_descriptor && access & 0o200 != 0;
    }
    let copied = found.values().filter(|it| it.1.has_content).flat_map(|it| it.0.metadata());
    if copied.fold(0_u64, |sum, data| sum.saturating_add(data.len())) > CONTENT_LEN_MAX {
        let why = format!("its mapped files exceed {} GiB", CONTENT_LEN_MAX >> 30);
        return Err(Blocked::new(Cause::Job, why));
    }
    let described = found.into_iter().filter_map(|(path, (file, usage))| {
        let used = describe(it, job, &path, &file, usage);
        let used = used.with_context(|| format!("it uses {}", path.display())).transpose()?;
        Some(used.map(|used| (used, file)).map_err(|error| Blocked::new(Cause::Job, error)))
    });
    described.collect()
}

/// `None` for devices and deleted files, which the module either recreates or refuses.
fn describe(
    it: &JobFiles,
    job: &Candidate,
    path: &Path,
    file: &File,
    Usage { has_content, is_written, is_executed }: Usage,
) -> Result<Option<UsedFile>> {
    let data = file.metadata()?;
    let kinds = [libc::S_IFREG, libc::S_IFDIR, libc::S_IFIFO];
    if is_deleted(path) || !kinds.contains(&(data.mode() & libc::S_IFMT)) {
        return Ok(None);
    }
    let content = match has_content && data.is_file() {
        true => Some((data.len(), it.digests.of(&open_regular(file)?, path)?.hash)),
        false => None,
    };
    let identity = if job.record.disk_node().is_some() {
        Identity::behind(&link_to(file)).context("its placeholder is damaged")?
    } else {
        let fs = fstatfs(file)?.filesystem_type();
        let survives =
            temporary::is_saved(path, job.record.account.uid).unwrap_or(fs != TMPFS_MAGIC);
        ensure!(survives || content.is_some() && !is_written, "that would not survive a reboot");
        ensure!(
            data.created().is_ok() || fs == NFS_SUPER_MAGIC,
            "that has no birth time by which it could be recognized after a reboot"
        );
        // Another program could open it meanwhile, and write ahead of the data that returns.
        ensure!(
            !data.file_type().is_fifo() || temporary::is_saved(path, data.uid()).is_some(),
            "only a named pipe in a temporary directory can move"
        );
        Identity::of(&data)
    };
    Ok(Some(UsedFile {
        identity,
        content,
        is_written,
        is_executed,
        ..UsedFile::of(file, &data, path)
    }))
}
