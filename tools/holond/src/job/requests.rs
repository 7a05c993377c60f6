//! The requests about the processes and namespaces of jobs, and their handlers.

use super::session::{deliver, SessionOutput};
use super::{end, failure, inventory, oom, pids, start};
use crate::cluster::requests::{ForgetJob, TakeOver};
use crate::host::cgroup::Instance;
use crate::host::clock::Clocks;
use crate::node::Node;
use crate::rpc::request;
use holon_api::rows::{Left, ProcessRow};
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
request!(ReadClocks => Clocks);

/// Lists the PIDs from the range of `slot` that a job uses on the receiver, one for each block.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ListPids {
    pub(crate) instance: Instance,
    pub(crate) slot: u32,
}
request!(ListPids => Vec<u32>);

/// Lists the job processes that run on the receiver.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ListProcesses;
request!(ListProcesses => Vec<ProcessRow>);

/// Supplies the command line of a process that is about to arrive.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct SetCommand {
    pub(crate) process: ProcessId,
    pub(crate) command: String,
}
request!(SetCommand => ());

/// Signals all of a job's processes on the receiver. The reply says whether there were any.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct SignalJob {
    pub(crate) job: u32,
    pub(crate) signal: i32,
}
request!(SignalJob => bool);

/// Asks whether a job has processes on the receiver.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct HasProcesses {
    pub(crate) job: u32,
}
request!(HasProcesses => bool);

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
request!(CountRemaining => Left);

/// Removes the receiver's empty namespaces of other homes' jobs.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct RemoveIdleInits;
request!(RemoveIdleInits => ());

/// Adds the handlers of this folder.
pub(crate) fn register(node: &Arc<Node>) {
    let handlers = &node.handlers;
    handlers.add(node, |node, Prepare { job }, envelope| {
        let record = start::find_record(node, job, envelope.from);
        record.map_or(Ok(()), |record| start::prepare(node, &record))
    });
    handlers.add(node, |_, ReadClocks, _| Ok(Clocks::now()));
    handlers.add(node, |node, ListPids { instance, slot }, _| Ok(pids::here(node, instance, slot)));
    handlers.add(node, |node, ListProcesses, _| inventory::rows(node));
    handlers.add(node, |node, SetCommand { process, command }, _| {
        node.commands.note(process, command);
        Ok(())
    });
    handlers.add(node, |node, SignalJob { job, signal }, _| {
        let failed = |error| ApiError::new(Code::Failure, "cannot signal the job", error);
        end::signal(node, job, signal).map_err(failed)
    });
    handlers.add(node, |node, HasProcesses { job }, _| {
        // The job may end with this reply, and its cgroup's counters with it.
        oom::report(node, job);
        Ok(node.inits.get(job).is_some_and(|init| !init.is_empty()))
    });
    handlers.add(node, |node, MarkKilled { job }, _| {
        end::killed(node, job);
        Ok(())
    });
    handlers.add(node, |node, OomKilled { job, count }, envelope| {
        oom::record(node, job, envelope.from, count);
        Ok(())
    });
    handlers.add(node, |node, ReportOom { job }, _| {
        oom::report(node, job);
        Ok(())
    });
    handlers.add(node, |node, DeliverOutput { session, output }, envelope| {
        let remote = node.sessions.remote(session);
        if remote.is_some_and(|remote| deliver(&remote.connection, &output, &envelope.blob)) {
            return Ok(());
        }
        let what = "cannot deliver the job's output";
        Err(ApiError::new(Code::Cancelled, what, "the client has disconnected"))
    });
    handlers.add(node, |node, CountRemaining, _| inventory::left(node));
    handlers.add(node, |node, RemoveIdleInits, _| {
        inventory::tidy(node);
        Ok(())
    });
    handlers.add(node, |node, TakeOver { record }, _| failure::taken_over(node, record));
    handlers.add(node, |node, ForgetJob { job, restarts }, _| {
        let failed = |error| ApiError::new(Code::Failure, "cannot end the job", error);
        end::forget(node, job, restarts).map_err(failed)
    });
}
