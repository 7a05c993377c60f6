//! The steps on a job's new home that a move and a restore share.

use super::Transfers;
use crate::cluster::record::{log_path, JobRecord, JobState};
use crate::host::mounts::NfsMount;
use crate::init::carried::CarriedMount;
use crate::init::portable::below;
use crate::init::proto::{Arrival, Portable};
use crate::init::software::Software;
use crate::job::lifecycle::end;
use crate::job_files::libraries::store::create_root;
use anyhow::{Context, Result};
use ckpt::object::fs::COPIES_DIR;
use holon_api::{ApiError, Code};
use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt;

pub(crate) fn arrival(record: &JobRecord) -> Arrival {
    Arrival {
        command: (record.state() == JobState::Running).then_some(record.main_pid().cast_signed()),
    }
}

/// The root of a portable job whose processes are going to be restored here.
pub(crate) fn portable_view(
    it: &Transfers,
    record: &JobRecord,
    nfs: Vec<NfsMount>,
    carried: Vec<CarriedMount>,
    software: Software,
) -> Result<Portable> {
    let root = if record.account.is_tenant {
        let parent = crate::job::carried::Place::parent_of(&it.node, record);
        std::fs::create_dir_all(&parent).map(|()| parent)?
    } else {
        create_root(&it.files, record.job)?
    };
    let copies = below(&root, COPIES_DIR);
    // Only a process that knows the identity of an original can find its copy.
    DirBuilder::new().mode(0o711).create(&copies).with_context(|| copies.display().to_string())?;
    let (log, arrival) = (log_path(record.job), Some(arrival(record)));
    let will_return = record.files_at(it.node.own()).disk_node().is_some();
    let scratch = crate::job::namespaces::scratch(record);
    Ok(Portable {
        scratch,
        nfs,
        log,
        carried,
        software,
        user: Some(Box::new(record.account.clone())),
        has_node_etc: record.is_service(),
        shared_etc: None,
        will_return,
        arrival,
        copies: Some(copies),
    })
}

/// Kills the arriving run `run` of a job, or returns the record that shows that it has begun.
pub(crate) fn abandon(it: &Transfers, job: u32, run: u32) -> Result<Option<JobRecord>, ApiError> {
    let _deciding = it.deciding.lock();
    if let Some(later) = it.cluster.job(job).filter(|known| known.restarts() >= run) {
        return Ok(Some(later));
    }
    let failed = |error| ApiError::new(Code::Failure, format!("cannot stop job {job}"), error);
    end::forget(&it.jobs, job, run).map(|()| None).map_err(failed)
}
