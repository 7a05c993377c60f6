//! Finds the files of this node that processes outside a job are writing, here or on other nodes.

use super::usage::{directory_of, entries, is_writable, target};
use crate::host::cgroup;
use crate::job::writes;
use crate::job_files::blocked::Blocked;
use crate::job_files::candidate::Candidate;
use crate::job_files::digest::path_of;
use crate::job_files::JobFiles;
use crate::rpc::{request, ACTION_TIME};
use anyhow::Result;
use holon_api::arg::Arg;
use holon_uapi::proc::ROLE_SURROGATE;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Asks which files the sender's ordinary jobs, except some, have open for writing on the receiver.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct ListWrittenFiles {
    except: u32,
    /// The other jobs of its group. Release 0.3.0 ignores this.
    #[serde(default)]
    companions: Vec<u32>,
}
request!(ListWrittenFiles => Vec<Arg>);

/// Registers the request handler of this module.
pub(crate) fn register(handle: &Arc<JobFiles>) {
    handle.cluster.handlers.add(
        handle,
        |it, ListWrittenFiles { except, mut companions }, envelope| {
            companions.push(except);
            Ok(written_by_guests(it, envelope.from, &companions))
        },
    );
}

/// A guest has the same paths as on its home.
fn written_by_guests(it: &JobFiles, home: u32, except: &[u32]) -> Vec<Arg> {
    let mut jobs = it.jobs.inits.jobs();
    jobs.retain(|job| {
        !except.contains(job)
            && it.cluster.job(*job).is_some_and(|it| it.home == home && it.uses_home_disk())
    });
    let inits = jobs.into_iter().filter_map(|job| it.jobs.inits.get(job));
    let pids = inits.flat_map(|init| cgroup::processes(init.instance).unwrap_or_default());
    let written = pids.flat_map(links).filter(|link| is_writable(link));
    let paths: BTreeSet<_> = written.filter_map(|link| target(&link)).collect();
    paths.iter().map(|path| path.as_os_str().into()).collect()
}

/// The files of this node that other jobs are writing from other nodes. No process has them open
/// here. A node that does not reply adds none.
pub(crate) fn written_elsewhere(it: &JobFiles, job: &Candidate) -> Vec<PathBuf> {
    let (except, companions) = (job.record.job, job.companions.iter().map(|it| it.record.job));
    let request = ListWrittenFiles { except, companions: companions.collect() };
    let mut known = it.node.device.iter().flat_map(|it| it.processes()).flatten();
    if !known.any(|it| it.job != except && it.role == ROLE_SURROGATE) {
        return Vec::new();
    }
    let peers: Vec<u32> = it.cluster.state().up.iter().copied().collect();
    let replies = it.cluster.call_each(&peers, &request, ACTION_TIME);
    let paths = replies.into_iter().filter_map(|(_, reply)| reply.ok()).flatten();
    paths.map(|path| path_of(&path).to_owned()).collect()
}

/// The regular files in `directories` that a process outside the job has open for writing.
pub(super) fn written_by_others(
    job: &Candidate,
    directories: &[PathBuf],
) -> Result<BTreeSet<PathBuf>> {
    let pid_of = |path: PathBuf| path.file_name()?.to_str()?.parse::<i32>().ok();
    // In this order, a process that the job starts meanwhile does not count as another's.
    let all: Vec<i32> = entries(Path::new("/proc")).filter_map(pid_of).collect();
    let mut own: BTreeSet<i32> = job.pids().map_err(|it| it.error)?.collect();
    own.extend(job.with_companions().map(|it| it.init.pid));
    own.insert(std::process::id().cast_signed());
    let is_inside = |path: &PathBuf| directories.iter().any(|top| path.starts_with(top));
    let written = |link: PathBuf| {
        let path = target(&link).filter(|path| is_inside(path) && is_writable(&link))?;
        // A process in another mount namespace may have a different file at that path.
        let (theirs, ours) = (fs::metadata(link).ok()?, fs::symlink_metadata(&path).ok()?);
        (ours.is_file() && (theirs.dev(), theirs.ino()) == (ours.dev(), ours.ino())).then_some(path)
    };
    let others = all.into_iter().filter(|pid| !own.contains(pid));
    let here = others.flat_map(links).filter_map(written);
    let is_file =
        |path: &&PathBuf| is_inside(path) && path.symlink_metadata().is_ok_and(|it| it.is_file());
    Ok(here.chain(job.written_elsewhere.iter().filter(is_file).cloned()).collect())
}

/// The entries that a job has written last, the latest first.
pub(crate) fn written_by(it: &JobFiles, job: &Candidate) -> Vec<PathBuf> {
    /// Each costs a lookup in every plan.
    const COUNT_MAX: usize = 2000;
    let written = job.with_companions().flat_map(|one| it.jobs.writes.written(&one.record));
    let mut all: Vec<_> = written.collect();
    all.sort_by_key(|(_, time)| std::cmp::Reverse(*time));
    all.into_iter().take(COUNT_MAX).map(|(path, _)| path).collect()
}

/// Tells the record of writes that the job is frozen for a stored checkpoint.
pub(crate) fn mark_checkpoint(it: &JobFiles, job: &Candidate) -> Result<(), Blocked> {
    // The plan of the freeze has the same directories.
    let of_plan = job.plan.as_ref().map(|plan| plan.directories.clone());
    let tops = of_plan.unwrap_or_else(|| writes::originals(&job.record));
    if tops.is_empty() {
        return Ok(());
    }
    let mut links = job.links()?;
    links.retain(|it| it.parent().is_some_and(|it| it.ends_with("map_files")) && is_writable(it));
    let mut mapped: Vec<_> = links.iter().filter_map(|link| target(link)).collect();
    mapped.retain(|path| tops.iter().any(|top| path.starts_with(top)));
    it.jobs.writes.mark(&job.record, (job.init.instance, job.init.pid), &tops, &mapped);
    Ok(())
}

fn links(pid: i32) -> Vec<PathBuf> {
    let process = directory_of(pid);
    entries(&process.join("fd")).chain(shared_mappings(&process)).collect()
}

/// The links to the files of a process's shared mappings, which need no descriptor.
fn shared_mappings(process: &Path) -> Vec<PathBuf> {
    let link = |line: &str| {
        let (range, rest) = line.split_once(' ')?;
        let (start, end) = range.split_once('-').filter(|_| rest.get(3..4) == Some("s"))?;
        let [start, end] = [start, end].map(|it| it.trim_start_matches('0'));
        Some(process.join(format!("map_files/{start}-{end}")))
    };
    let maps = fs::read(process.join("maps")).unwrap_or_default();
    String::from_utf8_lossy(&maps).lines().filter_map(link).collect()
}
