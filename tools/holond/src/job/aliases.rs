//! Lets a job's processes see the same inode numbers on other nodes as on its home.

use super::Jobs;
use crate::cluster::record::JobRecord;
use crate::kernel::continuity::FileId;
use crate::rpc::{request, CallError, QUERY_TIME};
use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// Asks a job's home for its aliases.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct GetAliases {
    job: u32,
}
request!(GetAliases => Vec<(FileId, FileId)>);

pub(crate) fn register(jobs: &Arc<Jobs>) {
    jobs.cluster.handlers.add(jobs, |jobs, GetAliases { job }, _| {
        Ok(jobs.node.device.iter().flat_map(|device| device.aliases(job)).flatten().collect())
    });
}

/// Gives a job that has just been registered here the aliases that it has on its home.
pub(super) fn copy_from_home(jobs: &Jobs, record: &JobRecord) -> Result<()> {
    let may_have_some = record.is_portable() || record.restarts() > 0;
    let Some(device) = jobs.node.device.as_ref().filter(|_| may_have_some) else { return Ok(()) };
    let aliases = match jobs.cluster.call(record.home, &GetAliases { job: record.job }, QUERY_TIME)
    {
        // The previous release does not know the request, and has no aliases.
        // Only for cluster version 10.
        Err(CallError::Refused(_)) => return Ok(()),
        reply => reply.context("cannot get the job's inode numbers from its home")?,
    };
    let set = device.set_aliases(record.job, &aliases.into_iter().collect());
    set.context("cannot set the job's inode numbers")
}
