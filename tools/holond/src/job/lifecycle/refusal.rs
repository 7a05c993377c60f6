//! The errors with which a start is refused.

use crate::job::Jobs;
use holon_api::{ApiError, Code};

pub(crate) fn cant(why: impl std::fmt::Display) -> ApiError {
    ApiError::new(Code::RunFailed, "cannot start the job", why)
}

pub(super) fn check_not_cordoned(jobs: &Jobs) -> Result<(), ApiError> {
    let cordoned = jobs.cluster.state().cordons.why(jobs.node.own()).cloned();
    if let Some(reason) = cordoned {
        return Err(cant(format!("{} is cordoned: {reason}", jobs.node.name()))
            .fix("choose another node with --on or --via, or `clusterctl uncordon` this one"));
    }
    Ok(())
}
