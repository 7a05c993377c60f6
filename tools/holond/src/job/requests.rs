//! The requests about the processes and namespaces of jobs. [`super::handlers`] answers them.

use super::inventory;
use super::logs::reader::{Chunk, Cursor};
use crate::host::cgroup::Instance;
use crate::host::clock::Clocks;
use crate::rpc::request;
use holon_api::rows::{LostProcess, ProcessRow, Remaining};
use holon_api::ProcessId;
use serde::{Deserialize, Serialize};

/// Creates a job's namespaces on the receiver before a process arrives.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Prepare {
    pub(crate) job: u32,
}
request!(Prepare => ());

/// Reads the receiver's clocks.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ReadClocks;
request!(ReadClocks => Clocks, urgent);

/// Reads the clocks of a job on the receiver, which are those of its first home.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ReadJobClocks {
    pub(crate) job: u32,
}
request!(ReadJobClocks => Clocks, urgent);

/// Reads a part of the log of a job whose home is the receiver.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ReadLog {
    pub(crate) job: u32,
    pub(crate) cursor: Cursor,
    /// At the end of the log, wait briefly for more.
    pub(crate) wait: bool,
}
request!(ReadLog => Chunk);

/// Lists the PIDs from the range of `slot` that a job uses on the receiver, one for each block.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ListPids {
    pub(crate) instance: Instance,
    pub(crate) slot: u32,
}
request!(ListPids => Vec<u32>, urgent);

/// Asks a job's home whether the sender's daemon, which has this life, ran before the run had any
/// PID.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct PrecedesRun {
    pub(crate) instance: Instance,
    pub(crate) life: u64,
}
request!(PrecedesRun => bool, urgent);

/// Lists the job processes that run on the receiver.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ListProcesses;
request!(ListProcesses => Vec<ProcessRow>);

/// Like [`ListProcesses`], but also names the processes that the receiver expects to be running
/// somewhere, although it has no row for them.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct SurveyProcesses;
request!(SurveyProcesses => inventory::Survey);

/// Tells a waiting trace which job it records, before the job's command starts. The `trace` module
/// handles it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct BindTrace {
    pub(crate) id: u64,
    pub(crate) job: u32,
    /// The job's owner.
    pub(crate) uid: u32,
}
request!(BindTrace => ());

/// Supplies the command lines of a tree that is about to arrive.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct SetCommand {
    pub(crate) process: ProcessId,
    pub(crate) command: String,
    /// Those of the processes that come with it.
    #[serde(default)]
    pub(crate) descendants: Vec<(ProcessId, String)>,
}
request!(SetCommand => ());

/// Signals all of a job's processes on the receiver. The reply says whether there were any.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct SignalJob {
    pub(crate) job: u32,
    pub(crate) signal: i32,
}
request!(SignalJob => bool);

/// Asks whether a job has processes on the receiver, or losses that its home has yet to learn of.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct HasProcesses {
    pub(crate) job: u32,
}
request!(HasProcesses => bool);

/// Asks whether a process has lost memory while it ran on the receiver.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct HasLostMemory {
    pub(crate) process: ProcessId,
}
request!(HasLostMemory => bool);

/// Tells a job's home that this run has lost a process or a page on the sender.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ReportLoss {
    pub(crate) job: u32,
    pub(crate) run: u32,
    /// Release 0.3.0 neither sends nor reads this, and acts only with periodic checkpoints.
    #[serde(default)]
    pub(crate) processes: Vec<LostProcess>,
}
request!(ReportLoss => ());

/// Tells a job's home which orphans this run has on the sender.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ReportOrphans {
    pub(crate) job: u32,
    pub(crate) run: u32,
    pub(crate) pids: Vec<u32>,
}
request!(ReportOrphans => ());

/// Has the receiver send any outstanding [`ReportLoss`] and [`ReportOrphans`] before it replies.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct CollectLosses {
    pub(crate) job: u32,
}
request!(CollectLosses => ());

/// Marks a killed job without processes as ended.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct MarkKilled {
    pub(crate) job: u32,
}
request!(MarkKilled => ());

/// Reports OOM kills on the sender to a job's home.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct OomKilled {
    pub(crate) job: u32,
    /// The total on the sender so far.
    pub(crate) count: u64,
}
request!(OomKilled => ());

/// Asks the receiver to send any outstanding [`OomKilled`] before it replies.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ReportOom {
    pub(crate) job: u32,
}
request!(ReportOom => ());

/// Counts the cluster state that remains on the receiver.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct CountRemaining;
request!(CountRemaining => Remaining);

/// Removes the receiver's empty namespaces of other homes' jobs.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct RemoveIdleInits;
request!(RemoveIdleInits => ());
