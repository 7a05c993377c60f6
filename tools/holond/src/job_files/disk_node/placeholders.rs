//! Makes sure that the next home of a job has a file for each one that the job uses.
//!
//! The present home sends the list, and acts on the reply until that is empty. It does so once
//! while the job runs, and again in the freeze, when there is usually nothing left to do.

use super::disk::{self, Disk};
use super::temporary;
use crate::cluster::record::JobRecord;
use crate::job_files::blocked::{refusal, Blocked, Cause};
use crate::job_files::candidate::{open_regular, Candidate};
use crate::job_files::digest::path_of;
use crate::job_files::libraries::identity::Identity;
use crate::job_files::libraries::store;
use crate::job_files::libraries::survey::{self, UsedFile};
use crate::job_files::JobFiles;
use crate::rpc::request;
use anyhow::{Context, Result};
use holon_api::arg::Arg;
use serde::{Deserialize, Serialize};
use std::fs::{self, File, OpenOptions};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::sync::Arc;

/// A file may need one round for its content and one for its new name. Another confirms them.
const ROUNDS_MAX: u32 = 4;
const CHUNK_LEN: usize = 1 << 20;

/// Asks a job's disk node whether it has the file systems and the files that the job has left.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct CheckDisk {
    record: JobRecord,
    files: Vec<UsedFile>,
}
request!(CheckDisk => ());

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

/// Writes the blob to a file whose content the receiver has asked for.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct WriteContent {
    job: u32,
    file: UsedFile,
    offset: u64,
}
request!(WriteContent => ());

/// Checks the files that an ordinary job leaves on its disk node, without disturbing it.
pub(crate) fn check(it: &JobFiles, job: &Candidate, to: u32) -> Result<(), Blocked> {
    let record = job.record.clone();
    let files = if record.copies_files() { Vec::new() } else { survey::files(it, job)?.0 };
    let is_saved_for_root = |other: &JobRecord| {
        let may_leave = other.uses_home_disk() && other.has_log && !other.has_terminal;
        let disk = other.disk_node().or(may_leave.then_some(other.home));
        other.account.uid == 0 && !other.state.is_over() && disk == Some(it.node.own())
    };
    let beside_root = it.cluster.state().jobs.all().any(is_saved_for_root);
    match record.disk_node() {
        None => temporary::Store::of(it, &record.account)
            .check(beside_root)
            .map_err(|error| Blocked::new(Cause::Job, error)),
        Some(disk) if disk == to => it.ask_target(to, &CheckDisk { record, files }, &[]),
        Some(_) => Ok(()),
    }
}

/// Returns whether the node in slot `to` has all files. If not, they keep changing.
pub(crate) fn provide_files(it: &JobFiles, job: &Candidate, to: u32) -> Result<bool, Blocked> {
    for _ in 0..ROUNDS_MAX {
        let ((files, pinned), job) = (survey::files(it, job)?, job.record.job);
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
                Needed::Content => send_content(it, (job, to), file, pinned)?,
                // Another placeholder has this name until a later round.
                Needed::Update(path, _)
                    if path != file.path && request.files.iter().any(|it| it.path == path) => {}
                Needed::Update(path, identity) => {
                    update(it, job, file, path_of(&path), identity).map_err(failed(file))?;
                }
            }
        }
    }
    Ok(false)
}

fn failed<E: std::fmt::Display>(file: &UsedFile) -> impl Fn(E) -> Blocked + '_ {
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

/// The job's descriptors and mappings follow the rename, so its image will have the new path.
fn update(it: &JobFiles, job: u32, file: &UsedFile, path: &Path, identity: Identity) -> Result<()> {
    let place = store::place(it, job, path)?;
    if path != file.path() {
        place.parent().map(fs::create_dir_all).transpose()?;
        fs::rename(store::place(it, job, file.path())?, &place)?;
    }
    identity.mark(&place)
}

/// Registers the request handlers of this module.
pub(crate) fn register(handle: &Arc<JobFiles>) {
    let handlers = &handle.cluster.handlers;
    handlers.add(handle, |it, CheckDisk { record, files }, _| {
        let find_all = |disk: Disk| files.iter().try_for_each(|file| disk.find(file).map(drop));
        Disk::open(it, &record).and_then(find_all).map_err(refusal)
    });
    handlers.add(handle, |it, ProvideFiles { job, files }, _| {
        provide(it, job, &files).map_err(refusal)
    });
    handlers.add(handle, |it, request: WriteContent, envelope| {
        write(it, &request, &envelope.blob).context("cannot store a mapped file").map_err(refusal)
    });
}

/// The record of a job that is moving here, and whether this is its disk node.
pub(crate) fn arriving(it: &JobFiles, job: u32) -> Result<(JobRecord, bool)> {
    let own = Some(it.node.own());
    let record = it.cluster.job(job).filter(|record| record.moving_to == own);
    let record = record.context("it does not expect the job")?;
    let is_return = record.disk_node() == own;
    Ok((record, is_return))
}

fn provide(it: &JobFiles, job: u32, files: &[UsedFile]) -> Result<Vec<(usize, Needed)>> {
    let (record, is_return) = arriving(it, job)?;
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
            let place = disk::place_of_replaced(job, file)?;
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

fn write(it: &JobFiles, request: &WriteContent, bytes: &[u8]) -> Result<()> {
    let WriteContent { job, file, offset } = request;
    let place = match arriving(it, *job)? {
        (record, true) if record.is_displaced() => disk::place_of_replaced(*job, file)?,
        _ => store::place(it, *job, file.path())?,
    };
    store::check_space(&place, bytes.len() as u64)?;
    Ok(OpenOptions::new().write(true).open(place)?.write_all_at(bytes, *offset)?)
}
