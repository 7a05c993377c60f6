//! Lets an ordinary job outlive a reboot of the node whose disk it uses, its *disk node*.
//!
//! The job's home moves away, and back when that node takes work again. A job that carries none of
//! its files is *displaced*, and has [`placeholders`] for those in use. In either case the disk
//! node checks its file systems ([`disk`]), and restores the files that the reboot has deleted
//! ([`temporary`]). See `docs/internals/drains.md`.

pub(crate) mod disk;
mod placeholders;
pub(crate) mod temporary;

pub(crate) use disk::{persist, require_disk};
pub(crate) use placeholders::provide_files;
pub(crate) use temporary::Uptime;

use super::blocked::{refusal, Blocked, Cause};
use super::candidate::Candidate;
use super::libraries::survey::UsedFile;
use super::JobFiles;
use crate::cluster::record::JobRecord;
use crate::rpc::request;
use disk::Disk;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// Asks a job's disk node whether it has the file systems and the files that the job has left.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct CheckDisk {
    record: JobRecord,
    files: Vec<UsedFile>,
}
request!(CheckDisk => ());

/// Checks the files that an ordinary job leaves on its disk node, without disturbing it.
pub(crate) fn check(it: &JobFiles, job: &Candidate, to: u32) -> Result<(), Blocked> {
    let record = job.record.clone();
    let files = if record.copies_files() { Vec::new() } else { placeholders::list(it, job)?.0 };
    let is_saved_for_root = |other: &JobRecord| {
        let may_leave = other.uses_home_disk() && other.has_log && !other.has_terminal;
        let disk = other.disk_node().or(may_leave.then_some(other.home));
        other.account.uid == 0 && !other.state().is_over() && disk == Some(it.node.own())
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

/// Registers the request handlers of this module.
pub(super) fn register(handle: &Arc<JobFiles>) {
    placeholders::register(handle);
    handle.cluster.handlers.add(handle, |it, CheckDisk { record, files }, _| {
        let find_all = |disk: Disk| files.iter().try_for_each(|file| disk.find(file).map(drop));
        Disk::open(it, &record).and_then(find_all).map_err(refusal)
    });
}
