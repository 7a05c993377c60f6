//! Gives a displaced job a placeholder for each file that it uses, and its own file at the return.
//!
//! The present home sends the list, and acts on the reply until that is empty. It does so once
//! while the job runs, and again in the freeze, when there is usually nothing left to do.

use super::disk::Disk;
use super::temporary;
use crate::job_files::blocked::{refusal, Blocked, Cause};
use crate::job_files::candidate::{link_to, open_regular, Candidate};
use crate::job_files::digest::path_of;
use crate::job_files::libraries::identity::Identity;
use crate::job_files::libraries::survey::{self, Found, UsedFile};
use crate::job_files::libraries::{is_software, store};
use crate::job_files::links::is_deleted;
use crate::job_files::{encrypted, JobFiles};
use crate::rpc::request;
use anyhow::{ensure, Context, Result};
use holon_api::arg::Arg;
use nix::sys::statfs::{fstatfs, NFS_SUPER_MAGIC, TMPFS_MAGIC};
use serde::{Deserialize, Serialize};
use std::fs::{self, File, OpenOptions};
use std::os::unix::fs::{FileTypeExt, MetadataExt, OpenOptionsExt};
use std::path::Path;
use std::sync::Arc;

/// A file may need one round for its content and one for its new name. Another confirms them.
const ROUNDS_MAX: u32 = 4;
/// The most content that one job takes along. A user can map a sparse file of any size.
const CONTENT_LEN_MAX: u64 = 4 << 30;

/// Has the receiver provide these files. The reply lists, by index, what the sender has to do.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct ProvideFiles {
    job: u32,
    files: Vec<UsedFile>,
}
request!(ProvideFiles => Vec<(usize, Needed)>);

#[derive(Clone, Debug, Serialize, Deserialize)]
enum Needed {
    Content,
    /// The placeholder has to take this name and identity, which the disk node's file has now.
    Update(Arg, Identity),
}

/// The files, and an `O_PATH` descriptor for each.
pub(super) fn list(it: &JobFiles, job: &Candidate) -> Result<(Vec<UsedFile>, Vec<File>), Blocked> {
    let mut all = survey::find(job, |_| true)?;
    // The module either reopens or refuses a device.
    all.retain(|it| it.data.is_file() || it.data.is_dir() || it.data.file_type().is_fifo());
    if !job.record.is_displaced() {
        let mut copied = all.iter().filter(|it| has_content(it));
        copied.try_for_each(|it| encrypted::check(job, &it.path, &it.pinned))?;
        encrypted::check_deleted(job)?;
    }
    for replaced in all.iter_mut().filter(|it| is_deleted(&it.path)) {
        replaced.path = Identity::of(&replaced.data).copy_path(&replaced.path);
    }
    let lens = all.iter().filter(|it| has_content(it)).map(|it| it.data.len());
    if lens.fold(0, u64::saturating_add) > CONTENT_LEN_MAX {
        let why = format!("its mapped files exceed {} GiB", CONTENT_LEN_MAX >> 30);
        return Err(Blocked::new(Cause::Job, why));
    }
    let described = |found: Found| {
        let used = describe(it, job, &found);
        let used = used.with_context(|| format!("it uses {}", found.path.display()));
        Ok((used.map_err(|error| Blocked::new(Cause::Job, error))?, found.pinned))
    };
    all.into_iter().map(described).collect()
}

/// A page fault cannot wait, so mapped files are copied. Open scripts and archives are too, because
/// the job could not return to them after an upgrade.
fn has_content(Found { path, data, access, .. }: &Found) -> bool {
    data.is_file() && (access.is_mapped || access.is_read && is_software(path))
}

fn describe(it: &JobFiles, job: &Candidate, found: &Found) -> Result<UsedFile> {
    let Found { path, pinned, data, .. } = found;
    let used = found.describe(&it.digests, has_content(found))?;
    if job.record.is_displaced() {
        let identity = Identity::behind(&link_to(pinned)).context("its placeholder is damaged")?;
        return Ok(UsedFile { identity, ..used });
    }
    let fs = fstatfs(pinned)?.filesystem_type();
    let survives = temporary::is_saved(path, job.record.account.uid).unwrap_or(fs != TMPFS_MAGIC);
    ensure!(survives || used.is_replaceable(), "that would not survive a reboot");
    ensure!(
        data.created().is_ok() || fs == NFS_SUPER_MAGIC,
        "that has no birth time by which it could be recognized after a reboot"
    );
    // Another program could open it meanwhile, and write ahead of the data that returns.
    ensure!(
        !data.file_type().is_fifo() || temporary::is_saved(path, data.uid()).is_some(),
        "only a named pipe in a temporary directory can move"
    );
    Ok(used)
}

/// Returns whether the node in slot `to` has all files. If not, they keep changing.
pub(crate) fn provide_files(it: &JobFiles, job: &Candidate, to: u32) -> Result<bool, Blocked> {
    for _ in 0..ROUNDS_MAX {
        let ((files, pinned), job) = (list(it, job)?, job.record.job);
        let request = ProvideFiles { job, files };
        let all = it.ask_target(to, &request, &[])?;
        if all.is_empty() {
            return Ok(true);
        }
        for (index, needed) in all {
            let found = request.files.get(index).zip(pinned.get(index));
            let (file, pinned) =
                found.ok_or_else(|| Blocked::new(Cause::Target, "invalid reply"))?;
            match needed {
                Needed::Content => store::send_content(it, (job, to), file, pinned)?,
                // Another placeholder has this name until a later round.
                Needed::Update(path, _)
                    if path != file.path && request.files.iter().any(|it| it.path == path) => {}
                Needed::Update(path, identity) => {
                    update(it, job, file, path_of(&path), identity).map_err(store::failed(file))?;
                }
            }
        }
    }
    Ok(false)
}

/// The job's descriptors and mappings follow the rename, so its image will have the new path.
fn update(it: &JobFiles, job: u32, file: &UsedFile, path: &Path, identity: Identity) -> Result<()> {
    let place = store::place(it, job, path)?;
    if path != file.path() {
        place.parent().map(fs::create_dir_all).transpose()?;
        fs::rename(store::place(it, job, file.path())?, &place)?;
    }
    identity.mark(&place)
}

pub(super) fn register(handle: &Arc<JobFiles>) {
    handle.cluster.handlers.add(handle, |it, ProvideFiles { job, files }, _| {
        provide(it, job, &files).map_err(refusal)
    });
}

fn provide(it: &JobFiles, job: u32, files: &[UsedFile]) -> Result<Vec<(usize, Needed)>> {
    let record = it.expected(job)?;
    let is_return = record.disk_node() == Some(it.node.own());
    let disk = is_return.then(|| Disk::open(it, &record)).transpose()?;
    let mut all = Vec::new();
    for (index, file) in files.iter().enumerate() {
        let needed = match &disk {
            Some(disk) => provide_original(it, job, disk, file),
            None => provide_placeholder(it, job, file),
        };
        let needed = needed.with_context(|| format!("cannot provide {}", file.path().display()))?;
        all.extend(needed.map(|needed| (index, needed)));
    }
    Ok(all)
}

fn provide_placeholder(it: &JobFiles, job: u32, file: &UsedFile) -> Result<Option<Needed>> {
    let place = store::place(it, job, file.path())?;
    store::create(&place, file)?;
    file.identity.mark(&place)?;
    Ok((!store::fill(&place, file, &it.digests)?).then_some(Needed::Content))
}

fn provide_original(
    it: &JobFiles,
    job: u32,
    disk: &Disk,
    file: &UsedFile,
) -> Result<Option<Needed>> {
    let (path, identity) = match disk.find(file)? {
        Some((path, identity)) if !is_overwritten(it, &path, file)? => (path, identity),
        _ => {
            let place = store::place_of_replaced(job, file)?;
            store::create(&place, file)?;
            if !store::fill(&place, file, &it.digests)? {
                return Ok(Some(Needed::Content));
            }
            // From now on the copy is recognized by its identity, even after a power failure.
            let copy = File::open(&place)?;
            copy.sync_all()?;
            (place, Identity::of(&copy.metadata()?))
        }
    };
    let is_current = path == file.path() && identity == file.identity;
    Ok((!is_current).then(|| Needed::Update(path.as_os_str().into(), identity)))
}

/// Whether the file at `path` is a program whose content has changed. Only a process on this node
/// makes writes to its program fail with `ETXTBSY`. Other mapped files can change at home too.
fn is_overwritten(it: &JobFiles, path: &Path, file: &UsedFile) -> Result<bool> {
    let Some((len, hash)) = file.content.filter(|_| file.is_executed) else { return Ok(false) };
    // The user can have replaced it since, perhaps by a link to a device or to a huge file.
    let pinned = OpenOptions::new().read(true).custom_flags(libc::O_PATH).open(path)?;
    let found = open_regular(&pinned)?;
    Ok(found.metadata()?.len() != len || it.digests.of(&found, path)?.hash != hash)
}
