//! Why a job has not been moved or saved.

use holon_api::{ApiError, Code};
use serde::{Deserialize, Serialize};

/// What has kept a job's home from moving.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Cause {
    /// The job itself, whatever the target.
    Job,
    /// The chosen target; another one may do.
    Target,
    /// The job has changed during the attempt; the next one may succeed.
    Change,
}

/// Why a job's home has not moved.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Blocked {
    pub(crate) cause: Cause,
    pub(crate) error: ApiError,
}

impl Blocked {
    pub(crate) fn new(cause: Cause, why: impl std::fmt::Display) -> Self {
        Self { cause, error: ApiError::new(Code::Refused, "", format!("{why:#}")) }
    }

    #[must_use]
    pub(crate) fn fix(self, fix: impl Into<String>) -> Self {
        Self { error: self.error.fix(fix), ..self }
    }

    pub(crate) fn of(self, job: u32) -> Self {
        Self { error: ApiError { what: format!("cannot move job {job}"), ..self.error }, ..self }
    }
}

pub(crate) fn refusal(error: anyhow::Error) -> ApiError {
    ApiError::new(Code::Refused, "", format!("{error:#}"))
}
