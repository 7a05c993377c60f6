//! The requests that keep the agreed state consistent.

use super::record::JobRecord;
use crate::rpc::request;
use serde::{Deserialize, Serialize};

/// Returns the receiver's record of a job.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct GetJob {
    pub(crate) job: u32,
}
request!(GetJob => JobLookup);

/// The reply to [`GetJob`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct JobLookup {
    pub(crate) record: Option<JobRecord>,
    /// A job of the receiver that started after this time and has no record has ended.
    pub(crate) whole_since: Option<String>,
}

/// Replicates job records.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct UpdateJobs {
    pub(crate) records: Vec<JobRecord>,
}
request!(UpdateJobs => ());

/// Asks the receiver to confirm that a job's home has failed, and to restart the job. It acts on
/// processes, so [`crate::job`] handles it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct TakeOver {
    /// The new record, which names the receiver as the home.
    pub(crate) record: JobRecord,
}
request!(TakeOver => ());

/// Like [`TakeOver`], for a job that continues from its last checkpoint. The receiver may first
/// have to fetch that. [`crate::home_move`] handles it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ResumeJob {
    pub(crate) job: u32,
    /// Identifies the run that was lost.
    pub(crate) restarts: u32,
}
request!(ResumeJob => Resumption);

/// The reply to [`ResumeJob`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Resumption {
    /// The job runs again, or has been given up.
    Settled,
    /// The receiver cannot restore it, but another node may.
    Unable,
}

/// Kills and cleans up what remains of an ended job on the receiver. It acts on processes, so
/// [`crate::job`] handles it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ForgetJob {
    pub(crate) job: u32,
    /// The last run to clean up. Later runs are not affected, and a home refuses its live run.
    pub(crate) restarts: u32,
}
request!(ForgetJob => ());

/// Asks the target of an interrupted move to kill what has arrived. If it has become the home, it
/// returns its record instead. [`crate::home_move`] handles it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct AbandonArrival {
    pub(crate) job: u32,
    /// The run that the move would begin.
    pub(crate) restarts: u32,
}
request!(AbandonArrival => Option<JobRecord>);
