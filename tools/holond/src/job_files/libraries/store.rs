//! The files that stand for those of a job on its next home: the copies of its old libraries, and
//! the placeholders of a displaced job.
//!
//! They are on disk, so that the copies of mapped files can be evicted like the originals. All
//! directories belong to root, so a user cannot redirect a path that the daemon writes to.

use super::identity::Identity;
use super::is_software;
use super::survey::{UsedFile, ACL_ATTRIBUTE};
use crate::cluster::record::files::Location;
use crate::cluster::record::{log_path, JobRecord};
use crate::init::portable::below;
use crate::job_files::blocked::{refusal, Blocked, Cause};
use crate::job_files::candidate::open_regular;
use crate::job_files::digest::Cache;
use crate::job_files::JobFiles;
use crate::rpc::request;
use anyhow::{ensure, Context, Result};
use ckpt::object::fs::{COPIES_DIR, RETURNED_COPIES_DIR};
use holon_filetree::discard::remove_own_tree;
use holon_filetree::Capacity;
use nix::sys::stat::{mknod, Mode, SFlag};
use serde::{Deserialize, Serialize};
use std::fs::{self, DirBuilder, File, OpenOptions, Permissions};
use std::io;
use std::os::unix::fs::{
    chown, DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt, PermissionsExt,
};
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;

/// The directory, in the daemon's own, that has these files for each job.
pub(crate) const DIR: &str = "placeholders";
const CHUNK_LEN: usize = 1 << 20;

/// Writes the blob to a file whose content the receiver has asked for.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct WriteContent {
    job: u32,
    file: UsedFile,
    offset: u64,
}
request!(WriteContent => ());

fn root(it: &JobFiles, job: u32) -> PathBuf {
    it.node.state_dir.join(DIR).join(job.to_string())
}

/// Creates an empty root directory for a job, in place of that of an earlier visit.
pub(crate) fn create_root(it: &JobFiles, job: u32) -> Result<PathBuf> {
    let (root, _no_sweep) = (root(it, job), it.sweeping.lock());
    let create = || {
        if root.exists() {
            remove_own_tree(&root)?;
        }
        fs::create_dir_all(&root)
    };
    create().with_context(|| format!("cannot create {}", root.display()))?;
    Ok(root)
}

/// Where the daemon finds the file that a job has under `path`.
pub(crate) fn place(it: &JobFiles, job: u32, path: &Path) -> Result<PathBuf> {
    ensure!(path.components().all(|part| part != Component::ParentDir), "invalid path");
    let is_returning = |record: JobRecord| record.disk_node() == Some(it.node.own());
    if it.cluster.job(job).is_some_and(is_returning) {
        ensure!(path.starts_with(replaced_dir(job)), "invalid path");
        let copies = below(&replaced_dir(job), COPIES_DIR);
        DirBuilder::new().recursive(true).mode(0o711).create(copies)?;
        return Ok(path.into());
    }
    Ok(if path == log_path(job) { path.into() } else { below(&root(it, job), path) })
}

/// Has the old versions of a job's mapped files on its disk node. Unlike the daemon's own
/// directory, the job's processes can reach it.
pub(super) fn replaced_dir(job: u32) -> PathBuf {
    Path::new(RETURNED_COPIES_DIR).join(job.to_string())
}

/// Where the job's copy of a replaced file goes. The directories cannot be listed, so only a user
/// who knows the content can find it.
pub(crate) fn place_of_replaced(job: u32, file: &UsedFile) -> Result<PathBuf> {
    let named = file.content.zip(file.path().file_name());
    let ((_, [high, low]), name) = named.context("the job has no copy of it")?;
    let Identity([number, _]) = file.identity;
    let dir = replaced_dir(job).join(format!("{number}-{high:016x}{low:016x}"));
    DirBuilder::new().recursive(true).mode(0o711).create(&dir)?;
    Ok(dir.join(name))
}

/// Creates a file at `place` that the job can open as it has opened the original.
pub(crate) fn create(place: &Path, file: &UsedFile) -> Result<()> {
    if file.kind() == libc::S_IFDIR {
        return Ok(fs::create_dir_all(place)?);
    }
    match fs::symlink_metadata(place) {
        Ok(data)
            if (data.mode() & !libc::S_ISVTX, (data.uid(), data.gid()))
                == (file.mode, file.owner) =>
        {
            return Ok(());
        }
        Ok(data) => ensure!(data.mode() & libc::S_IFMT == file.kind(), "its type has changed"),
        Err(_) => {
            place.parent().map(fs::create_dir_all).transpose()?;
            let kind = if file.kind() == libc::S_IFIFO { SFlag::S_IFIFO } else { SFlag::S_IFREG };
            mknod(place, kind, Mode::empty(), 0)?;
        }
    }
    chown(place, Some(file.owner.0), Some(file.owner.1))?;
    file.acl.iter().try_for_each(|acl| xattr::set(place, ACL_ATTRIBUTE, acl))?;
    Ok(fs::set_permissions(place, Permissions::from_mode(file.mode & 0o777))?)
}

/// Gives the file at `place` its content if this node has the same software. Returns false, and
/// leaves it empty, if the content has to be sent.
pub(crate) fn fill(place: &Path, file: &UsedFile, digests: &Cache) -> Result<bool> {
    let Some((len, hash)) = file.content else { return Ok(true) };
    let is_complete = || digests.of_path(Path::new("/"), place).map(|found| found.hash == hash);
    if is_complete()? {
        return Ok(true);
    }
    check_space(place, len)?;
    let own = || {
        let pinned = OpenOptions::new().read(true).custom_flags(libc::O_PATH).open(file.path());
        let own = open_regular(&pinned.ok()?).ok()?;
        let is_same =
            own.metadata().ok()?.len() == len && digests.of(&own, place).ok()?.hash == hash;
        is_same.then_some(own)
    };
    if let Some(mut own) = is_software(file.path()).then(own).flatten() {
        io::copy(&mut own, &mut File::create(place)?)?;
        if is_complete()? {
            return Ok(true);
        }
    }
    File::create(place)?;
    Ok(false)
}

/// Checks that `len` bytes fit at a path, without the blocks that are reserved for root, and with
/// some room left for the job table.
pub(crate) fn check_space(path: &Path, len: u64) -> Result<()> {
    const RESERVE: u64 = 64 << 20;
    ensure!(
        len <= Capacity::available_for(path).saturating_sub(RESERVE),
        "no space for {} MiB at {}",
        len.div_ceil(1 << 20),
        path.display()
    );
    Ok(())
}

pub(crate) fn failed<E: std::fmt::Display>(file: &UsedFile) -> impl Fn(E) -> Blocked + '_ {
    |error| Blocked::new(Cause::Job, format!("{}: {error:#}", file.path().display()))
}

/// Writes a file's content to the place that the node in slot `to` has created for it.
pub(crate) fn send_content(
    it: &JobFiles,
    (job, to): (u32, u32),
    file: &UsedFile,
    pinned: &File,
) -> Result<(), Blocked> {
    let source = open_regular(pinned).map_err(failed(file))?;
    let (mut request, mut buffer) =
        (WriteContent { job, file: file.clone(), offset: 0 }, vec![0; CHUNK_LEN]);
    while file.content.is_some_and(|(len, _)| request.offset < len) {
        let len = source.read_at(&mut buffer, request.offset).map_err(failed(file))?;
        if len == 0 {
            break;
        }
        it.ask_target(to, &request, &buffer[..len])?;
        request.offset += len as u64;
    }
    Ok(())
}

pub(super) fn register(handle: &Arc<JobFiles>) {
    handle.cluster.handlers.add(handle, |it, request: WriteContent, envelope| {
        write(it, &request, &envelope.blob).context("cannot store a mapped file").map_err(refusal)
    });
}

fn write(it: &JobFiles, request: &WriteContent, bytes: &[u8]) -> Result<()> {
    let WriteContent { job, file, offset } = request;
    let place = match it.expected(*job)?.files {
        Location::Displaced(disk) if disk == it.node.own() => place_of_replaced(*job, file)?,
        _ => place(it, *job, file.path())?,
    };
    check_space(&place, bytes.len() as u64)?;
    Ok(OpenOptions::new().write(true).open(place)?.write_all_at(bytes, *offset)?)
}
