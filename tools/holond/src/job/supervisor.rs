//! How the services learn of the steps in the life of their jobs.

use crate::cluster::record::JobRecord;
use crate::host::users::Account;
use holon_api::request::RunSpec;
use holon_api::ApiError;

/// The decisions that this module leaves to [`crate::service`].
pub(crate) trait Supervisor: Send + Sync {
    /// Checks and completes the settings of a new job, if it is a service.
    fn admit(&self, spec: &mut RunSpec, account: &Account) -> Result<(), ApiError>;

    /// Whether a job's command may start in its new namespaces.
    fn begin_run(&self, record: &JobRecord) -> Result<bool, ApiError>;

    /// Whether the previous daemon had begun to end a run, which is then completed.
    fn resume_end(&self, record: &JobRecord) -> bool;

    /// A service's command has exited with the status `code`.
    fn on_exit(&self, record: &JobRecord, pid: u32, code: i32);

    /// A service's run cannot start, or cannot go on.
    fn on_failure(&self, record: &JobRecord, why: String);
}
