//! Keeps the old programs and libraries of a job, across moves of its home and in checkpoints.
//!
//! The job must find the same content in the system files that it has open or mapped. During a
//! rolling upgrade its new home has other versions of some, so that gets copies of the job's in its
//! [`store`]. Their paths lead to the new versions, as they would after an upgrade on one machine.
//! A checkpoint has the same copies ([`save`], [`restore`]).

pub(crate) mod identity;
pub(crate) mod restore;
pub(crate) mod save;
pub(crate) mod store;
pub(crate) mod survey;

use super::blocked::{refusal, Blocked, Cause};
use super::candidate::Candidate;
use super::digest::FileDigest;
use super::links::{is_deleted, Link};
use super::{encrypted, JobFiles};
use crate::cluster::record::JobRecord;
use crate::init::carried::is_reserved;
use crate::init::portable::{below, SYSTEM};
use crate::rpc::request;
use anyhow::{Context, Result};
use ckpt::object::fs::{may_be_copied, COPIES_DIR, RETURNED_COPIES_DIR};
use serde::{Deserialize, Serialize};
use std::collections::HashMap;
use std::fs::File;
use std::os::unix::fs::FileTypeExt;
use std::path::Path;
use std::sync::Arc;
use survey::{Found, UsedFile};

/// Asks the next home of a job where the job will find each of these files.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct ProvideSoftware {
    job: u32,
    files: Vec<UsedFile>,
}
request!(ProvideSoftware => Vec<Provided>, urgent);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Provided {
    /// The file that the job will see there has the same content.
    Own,
    Copy,
    /// The sender has to write the content to the copy.
    EmptyCopy,
}

/// Whether an upgrade may replace the file at this path, or has done so.
pub(super) fn is_software(path: &Path) -> bool {
    SYSTEM.iter().chain(&["/etc", COPIES_DIR, RETURNED_COPIES_DIR]).any(|top| path.starts_with(top))
}

/// Whether a portable job gets the file at this path from its home's installation.
fn is_system_path(path: &Path) -> bool {
    is_software(path) || ["/run", "/var/lib"].iter().any(|top| path.starts_with(top))
}

/// Whether a copy can stand for a system file. The new home has to have any other itself, unless
/// that is part of the job's copy of `/etc`.
fn is_copied(file: &UsedFile, copies_etc: bool) -> bool {
    let path = file.path();
    let may_differ = is_deleted(path) || is_software(path) && !(copies_etc && is_in_etc(path));
    // A daemon's cache, which the root of a portable job lacks.
    let is_cache = is_system_path(path) && !is_software(path) && !file.is_written;
    // A copy from an exported checkpoint belongs to the job's user, who cannot change it.
    [COPIES_DIR, RETURNED_COPIES_DIR].iter().any(|top| path.starts_with(top))
        || may_differ && may_be_copied(file.owner.0, file.mode)
        || is_cache && is_reserved(path) && file.mode & libc::S_IROTH != 0
}

fn is_in_etc(path: &Path) -> bool {
    path.starts_with("/etc")
}

fn is_place(job: &Candidate, path: &Path) -> bool {
    job.software.places.iter().any(|it| it.path() == path)
}

/// The system files of a job that is portable, or about to be, except for the known ones.
fn find(job: &Candidate, is_known: impl FnMut(&Link) -> bool) -> Result<Vec<Found>, Blocked> {
    let carried =
        [job.carried_paths(), crate::job::namespaces::scratch(&job.record).paths].concat();
    let is_carried = |path: &Path| carried.iter().any(|top| path.starts_with(top));
    let is_system = |path: &Path| match job.software.present().any(|it| path.starts_with(it.path()))
    {
        _ if is_deleted(path) => true,
        // An exported checkpoint has the directories among its places, but not the single files.
        true => !job.is_exported || !job.software.takes(path) || is_place(job, path),
        false => is_system_path(path) && !is_carried(path),
    };
    let mut all = survey::find_unless(job, is_system, is_known)?;
    let is_left = |path: &Path| {
        job.software.present().any(|it| path.starts_with(it.path())) && !job.software.takes(path)
    };
    if let Some(new) = all.iter().find(|it| is_left(&it.path)) {
        let why = format!("it has begun to use {}", new.path.display());
        return Err(Blocked::new(Cause::Change, why).fix("try again"));
    }
    let is_shared = |it: &&Found| !job.is_exported && job.software.takes(&it.path);
    if let Some(file) = all.iter().filter(is_shared).find(|it| it.access.is_written) {
        let why =
            format!("it writes to {}, which is read-only on other nodes", file.path.display());
        return Err(Blocked::new(Cause::Job, why).fix("start it with --carry for that directory"));
    }
    // The new home would open its own pipe of that name, which other programs may be using.
    if let Some(pipe) = all.iter().find(|it| it.data.file_type().is_fifo()) {
        let why = format!("it has the named pipe {} open", pipe.path.display());
        return Err(Blocked::new(Cause::Job, why).fix("move the job when it has closed that"));
    }
    all.retain(|it| it.data.is_file());
    all.iter().try_for_each(|it| encrypted::check(job, &it.path, &it.pinned))?;
    encrypted::check_deleted(job)?;
    Ok(all)
}

/// The file with its content, and its `O_PATH` descriptor.
fn describe(it: &JobFiles, found: Found) -> Result<(UsedFile, File), Blocked> {
    let used = found.describe(&it.digests, true).with_context(|| found.path.display().to_string());
    Ok((used.map_err(|error| Blocked::new(Cause::Job, error))?, found.pinned))
}

fn list(it: &JobFiles, job: &Candidate) -> Result<Vec<(UsedFile, File)>, Blocked> {
    find(job, |_| false)?.into_iter().map(|found| describe(it, found)).collect()
}

/// The digests of the files that a node must have to become the job's home.
pub(crate) fn required(it: &JobFiles, job: &Candidate) -> Result<Vec<FileDigest>, Blocked> {
    let all = if job.record.copies_files() { list(it, job)? } else { Vec::new() };
    let goes_along = |path: &Path| is_software(path) || job.software.takes(path);
    let own = all.iter().filter(|(file, _)| !is_copied(file, true) && !goes_along(file.path()));
    Ok(own.filter_map(|(file, _)| file.digest()).collect())
}

/// The same file at the path where the module looks for its copy on the node in slot `to`.
fn copy_at(file: &UsedFile, job: &JobRecord, to: u32) -> UsedFile {
    let mut path = file.identity.copy_path(file.path());
    if job.disk_node() == Some(to) {
        path = below(&store::replaced_dir(job.job), path);
    }
    UsedFile { path: path.as_os_str().into(), ..file.clone() }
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
        let copies_etc = !self.job.record.is_service();
        // The original of a place may have changed when the job returns to it.
        let is_new = |file: &UsedFile| {
            (is_copied(file, copies_etc)
                || self.job.software.takes(file.path()) && !file.is_written)
                && !self.provided.contains_key(file)
        };
        let new: Vec<_> = all.iter().filter(|(file, _)| is_new(file)).collect();
        if !new.is_empty() {
            let files = new.iter().map(|(file, _)| file.clone()).collect();
            let replies = self.it.ask_target(self.to, &ProvideSoftware { job, files }, &[])?;
            for ((file, pinned), provided) in new.into_iter().zip(replies) {
                let opened = match provided {
                    Provided::Own => file.clone(),
                    _ => copy_at(file, &self.job.record, self.to),
                };
                if provided == Provided::EmptyCopy {
                    store::send_content(self.it, (job, self.to), &opened, pinned)?;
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

/// Registers the request handlers of this module.
pub(crate) fn register(handle: &Arc<JobFiles>) {
    store::register(handle);
    handle.cluster.handlers.add(handle, |it, ProvideSoftware { job, files }, _| {
        let provide = |file: &UsedFile| {
            provide(it, job, file).with_context(|| format!("cannot copy {}", file.path().display()))
        };
        files.iter().map(provide).collect::<Result<_>>().map_err(refusal)
    });
}

fn provide(it: &JobFiles, job: u32, file: &UsedFile) -> Result<Provided> {
    let copy = copy_at(file, &it.expected(job)?, it.node.own());
    let digest = file.digest().context("it has no content")?;
    let place = store::place(it, job, copy.path())?;
    // The module prefers a copy, so one from an earlier request has to be brought up to date.
    let init = it.jobs.inits.get(job).context("it has no namespaces for the job")?;
    let root = format!("/proc/{}/root", init.pid);
    if !place.exists() && it.digests.compare(Path::new(&root), &[digest]).is_ok() {
        return Ok(Provided::Own);
    }
    store::create(&place, &copy)?;
    let is_complete = store::fill(&place, &copy, &it.digests)?;
    Ok(if is_complete { Provided::Copy } else { Provided::EmptyCopy })
}
