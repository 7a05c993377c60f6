//! Admits jobs whose checkpoints the cluster stores.

use super::refusal::{cant, check_not_cordoned};
use super::rivals;
use crate::cluster::record::JobRecord;
use crate::job::Jobs;
use holon_api::request::RunSpec;
use holon_api::ApiError;

/// The daemon looks for due checkpoints once a second.
const INTERVAL_MS_MIN: u64 = 1000;

/// Checks a request for periodic checkpoints.
pub(crate) fn admit(jobs: &Jobs, spec: &RunSpec) -> Result<(), ApiError> {
    let Some(interval_ms) = spec.checkpoint_every_ms else { return Ok(()) };
    if interval_ms < INTERVAL_MS_MIN {
        return Err(cant("the interval of --checkpoint-every must be at least 1s"));
    }
    if jobs.node.device.is_none() {
        return Err(cant(format!("checkpoints need the module: {}", jobs.node.module_problem)));
    }
    Ok(())
}

/// Checks that a lost job may run again here. Another one may have taken its place meanwhile.
pub(crate) fn admit_again(jobs: &Jobs, record: &JobRecord) -> Result<(), ApiError> {
    check_not_cordoned(jobs)?;
    rivals::problem(jobs, record).map_or(Ok(()), |why| Err(cant(why).fix("end that job first")))
}
