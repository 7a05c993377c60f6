//! The requests about the processes and namespaces of jobs, and their handlers.

use super::lifecycle::{end, failure, loss, lost_memory, oom, restart};
use super::logs::reader::{self, Chunk, Cursor};
use super::stdio::session::{deliver, SessionOutput};
use super::{inventory, lent, namespaces, pids, Jobs};
use crate::cluster::record::JobState;
use crate::cluster::requests::{ForgetJob, TakeOver};
use crate::host::cgroup::Instance;
use crate::host::clock::Clocks;
use crate::rpc::request;
use holon_api::rows::{LostProcess, ProcessRow, Remaining};
use holon_api::{ApiError, Code, ProcessId};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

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

/// Carries a job's output to the client's node. The data is in the blob.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct DeliverOutput {
    /// The receiver's ID of the session.
    pub(crate) session: u64,
    pub(crate) output: SessionOutput,
}
request!(DeliverOutput => ());

/// Counts the cluster state that remains on the receiver.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct CountRemaining;
request!(CountRemaining => Remaining);

/// Removes the receiver's empty namespaces of other homes' jobs.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct RemoveIdleInits;
request!(RemoveIdleInits => ());

fn signal_job(jobs: &Arc<Jobs>, SignalJob { job, signal }: SignalJob) -> Result<bool, ApiError> {
    let failed = |error| ApiError::new(Code::Failure, "cannot signal the job", error);
    // The processes may have been saved already, and would be restored without the signal.
    let holders = jobs
        .cluster
        .job(job)
        .filter(|it| !it.volumes().is_empty())
        .and_then(|it| Some([it.home, it.moving_to?]));
    if holders.is_some_and(|it| it.contains(&jobs.node.own())) {
        let error = ApiError::new(Code::Refused, "cannot signal the job", "its home is moving");
        return Err(error.fix("try again when it has moved"));
    }
    if lent::signal(jobs, job, signal).map_err(failed)? {
        return Ok(true);
    }
    restart::note_signal(jobs, job, signal);
    end::signal(jobs, job, signal).map_err(failed)
}

fn mark_killed(jobs: &Arc<Jobs>, job: u32) -> Result<(), ApiError> {
    end::killed(jobs, job);
    if jobs.cluster.job(job).is_none_or(|it| it.state() == JobState::Ended && !it.is_unconfirmed())
    {
        return Ok(());
    }
    let why = "no majority of the nodes has recorded its end, so it may be restarted";
    Err(ApiError::new(Code::Partial, format!("cannot end job {job}"), why)
        .fix(format!("see `clusterctl job show {job}` when `clusterctl status` shows a quorum")))
}

fn register_losses(jobs: &Arc<Jobs>) {
    let handlers = &jobs.cluster.handlers;
    handlers.add(jobs, |jobs, request: ReportLoss, _| {
        loss::record(jobs, request);
        Ok(())
    });
    handlers.add(jobs, |jobs, request: ReportOrphans, envelope| {
        loss::orphans::record(jobs, envelope.from, request);
        Ok(())
    });
    handlers.add(jobs, |jobs, CollectLosses { job }, _| {
        if jobs.inits.get(job).is_some() {
            loss::report(jobs, job);
        }
        Ok(())
    });
}

/// Registers the request handlers of this module.
pub(crate) fn register(jobs: &Arc<Jobs>) {
    let handlers = &jobs.cluster.handlers;
    handlers.add(jobs, |jobs, Prepare { job }, envelope| {
        let record = namespaces::find_record(jobs, job, envelope.from);
        record.map_or(Ok(()), |record| namespaces::prepare(jobs, &record))
    });
    handlers.add(jobs, |_, ReadClocks, _| Ok(Clocks::now()));
    handlers.add(jobs, |jobs, ReadJobClocks { job }, _| namespaces::clocks(jobs, job));
    handlers
        .add(jobs, |jobs, ReadLog { job, cursor, wait }, _| reader::read(jobs, job, cursor, wait));
    handlers.add(jobs, |jobs, ListPids { instance, slot }, _| Ok(pids::here(jobs, instance, slot)));
    handlers.add(jobs, |jobs, PrecedesRun { instance, life }, envelope| {
        Ok(pids::precedes(jobs, instance, envelope.from, life))
    });
    handlers.add(jobs, |jobs, ListProcesses, _| inventory::rows(jobs));
    handlers.add(jobs, |jobs, SurveyProcesses, _| {
        let mut survey = inventory::survey(jobs)?;
        survey.rows.extend(lent::rows(jobs));
        Ok(survey)
    });
    handlers.add(jobs, |jobs, SetCommand { process, command, descendants }, _| {
        jobs.commands.note_all(descendants.into_iter().chain([(process, command)]));
        Ok(())
    });
    handlers.add(jobs, |jobs, request: SignalJob, _| signal_job(jobs, request));
    handlers.add(jobs, |jobs, HasProcesses { job }, _| {
        // The job may end with this reply, and its cgroup's counters with it.
        oom::report(jobs, job);
        Ok(jobs.inits.get(job).is_some_and(|init| !init.is_empty() || !loss::report(jobs, job)))
    });
    handlers
        .add(jobs, |jobs, HasLostMemory { process }, _| Ok(lost_memory::is_victim(jobs, process)));
    handlers.add(jobs, |jobs, MarkKilled { job }, _| mark_killed(jobs, job));
    register_losses(jobs);
    handlers.add(jobs, |jobs, OomKilled { job, count }, envelope| {
        oom::record(jobs, job, envelope.from, count);
        Ok(())
    });
    handlers.add(jobs, |jobs, ReportOom { job }, _| {
        oom::report(jobs, job);
        Ok(())
    });
    handlers.add(jobs, |jobs, DeliverOutput { session, output }, envelope| {
        let remote = jobs.sessions.remote(session);
        if remote.is_some_and(|remote| deliver(&remote.connection, &output, &envelope.blob)) {
            return Ok(());
        }
        let what = "cannot deliver the job's output";
        Err(ApiError::new(Code::Cancelled, what, "the client has disconnected"))
    });
    handlers.add(jobs, |jobs, CountRemaining, _| inventory::left(jobs));
    handlers.add(jobs, |jobs, RemoveIdleInits, _| {
        // Otherwise a home could take an orphan that has just left for lost.
        jobs.inits.jobs().into_iter().for_each(|job| _ = loss::report(jobs, job));
        inventory::tidy(jobs);
        Ok(())
    });
    handlers.add(jobs, |jobs, TakeOver { record }, _| failure::taken_over(jobs, record));
    handlers.add(jobs, |jobs, ForgetJob { job, restarts }, _| {
        let failed = |error| ApiError::new(Code::Failure, "cannot end the job", error);
        end::forget(jobs, job, restarts).map_err(failed)
    });
}
