//! The requests that store and restore a job's checkpoint.

use super::{copies, keeper, resume, stream, vetting};
use crate::checkpoint::Checkpoints;
use crate::cluster::requests::{AbandonArrival, ResumeJob};
use crate::rpc::request;
use crate::transfer::arrival;
use holon_api::rows::StoredCheckpoint;
use holon_api::ApiError;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// Asks a job's home to store a checkpoint now.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct StoreCheckpoint {
    pub(crate) job: u32,
    /// The UID on whose behalf it is taken.
    pub(crate) requester: u32,
    #[serde(default)]
    pub(crate) reset_connections: bool,
}
request!(StoreCheckpoint => StoredCheckpoint);

/// Asks a job's home to roll it back to its last checkpoint. Any node can do so for a lost job.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct RollBack {
    pub(crate) job: u32,
    /// Whether a last checkpoint that may be unfinished can be passed over.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) previous: bool,
}
request!(RollBack => StoredCheckpoint);

/// Registers the request handlers of this module.
pub(crate) fn register(handle: &Arc<Checkpoints>) {
    let handlers = &handle.cluster.handlers;
    copies::register(&handle.cluster);
    stream::register(&handle.cluster);
    vetting::register(handle);
    crate::job::logs::final_log::register(&handle.cluster);
    handlers.add(handle, |it, StoreCheckpoint { job, requester, reset_connections }, _| {
        let entry = it.replicas.entry(job);
        let stored = entry.work(|work, progress| {
            keeper::store_now(it, job, requester, reset_connections, work, progress)
        });
        let what = format!("cannot checkpoint job {job}");
        Ok(stored.map_err(|blocked| ApiError { what, ..blocked.error })?.row(&it.node.config))
    });
    handlers.add(handle, |it, RollBack { job, previous }, _| {
        let entry = it.replicas.entry(job);
        let stored = entry.work(|_, progress| resume::roll_back(it, job, previous, progress));
        Ok(stored.map_err(|error| cannot_restore(job, error))?.row(&it.node.config))
    });
    handlers.add(handle, |it, AbandonArrival { job, restarts }, _| {
        arrival::abandon(&it.transfers, job, restarts)
    });
    handlers.add(handle, |it, ResumeJob { job, restarts }, _| {
        let entry = it.replicas.entry(job);
        let result =
            entry.work(|work, progress| resume::take_over(it, (job, restarts), work, progress));
        // The replies of a tandem job wait for its first checkpoint.
        if keeper::running(it, job).is_ok_and(|record| record.checkpoints.tandem) {
            keeper::start_tandem(it, job);
        }
        result.map_err(|error| cannot_restore(job, error))
    });
}

fn cannot_restore(job: u32, error: ApiError) -> ApiError {
    ApiError { what: format!("cannot restore job {job}"), ..error }
}
