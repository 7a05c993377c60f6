//! The requests that keep the agreed state consistent, and their handlers.

use super::membership::Sets;
use super::nodes::cordons::{self, CordonUpdate};
use super::nodes::load::{self, NodeInfo};
use super::nodes::peers::{self, Hello};
use super::record::JobRecord;
use super::table::merge;
use super::votes::{self, Vote};
use super::Cluster;
use crate::rpc::request;
use holon_api::{ApiError, Code};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// Returns the receiver's load and capacity. A node that does not answer may lose its services.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct GetLoad;
request!(GetLoad => NodeInfo, urgent);

/// Reports the sender's load, because it has begun or ceased to take guests.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct UpdateLoad(pub(crate) NodeInfo);
request!(UpdateLoad => ());

/// Asks for how many milliseconds the receiver has seen a node down; `None` if it is up.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct DownFor {
    pub(crate) slot: u32,
    /// The sender's memberships. The receiver abstains if it knows of others.
    pub(crate) sets: Sets,
}
request!(DownFor => Option<u64>);

/// Asks the receiver to grant a number for a new job.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct GrantJobNumber {
    pub(crate) job: u32,
    /// The sender's memberships.
    pub(crate) sets: Sets,
}
request!(GrantJobNumber => Grant);

/// The reply to [`GrantJobNumber`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Grant {
    /// Whether the number was unused, and is now reserved.
    pub(crate) granted: bool,
    /// The latest job number that the receiver knows.
    pub(crate) max: u32,
}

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

/// Asks for the receiver's vote on whether a run of a job is dead.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct GetVote {
    pub(crate) job: u32,
    /// Identifies the run.
    pub(crate) restarts: u32,
    pub(crate) home: u32,
}
request!(GetVote => Vote);

/// Asks the receiver to accept the record of a job's next run, unless it has a rival one.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct AcceptRun {
    pub(crate) record: JobRecord,
    /// The sender's memberships.
    pub(crate) sets: Sets,
}
request!(AcceptRun => ());

/// Cordons or uncordons a node.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct SetCordon {
    pub(crate) slot: u32,
    pub(crate) update: CordonUpdate,
}
request!(SetCordon => ());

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
    /// The last run to clean up. Later runs are not affected.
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

request!(Hello => Hello);

/// Registers the request handlers of this module.
pub(crate) fn register(cluster: &Arc<Cluster>) {
    let handlers = &cluster.handlers;
    handlers.add(cluster, |cluster, hello: Hello, envelope| {
        let from = envelope.from;
        peers::merge_hello(cluster, from, &hello);
        cluster.state().mark_synced(from);
        let hello = peers::own_hello(cluster, from);
        let failed = |error| ApiError::new(Code::Failure, "cannot send the job table", error);
        peers::send_records(cluster, from).map_err(failed)?;
        Ok(hello)
    });
    handlers.add(cluster, |cluster, GetLoad, _| Ok(load::info(cluster)));
    handlers.add(cluster, |cluster, UpdateLoad(info), envelope| {
        cluster.state().note_load(envelope.from, info);
        cluster.listener().cordon_changed();
        Ok(())
    });
    handlers.add(cluster, |cluster, DownFor { slot, sets }, _| {
        let has_vote = cluster.uses_log() || cluster.state().membership.votes_by(&sets);
        let time = cluster.down_for(slot).filter(|_| has_vote);
        Ok(time.map(|time| u64::try_from(time.as_millis()).unwrap_or(u64::MAX)))
    });
    handlers.add(cluster, |cluster, GrantJobNumber { job, sets }, _| {
        // A node that has just started does not know yet which numbers are in use.
        let is_synced = cluster.is_synced();
        let mut state = cluster.state();
        let may_grant = is_synced && state.membership.votes_by(&sets);
        let granted = may_grant && state.jobs.grant(job);
        Ok(Grant { granted, max: state.jobs.last_number() })
    });
    handlers.add(cluster, |cluster, GetJob { job }, _| {
        let state = cluster.state();
        let record = state.jobs.get(job).cloned();
        // Jobs that are not known here may run on the machine that had the slot before.
        let has_slot = !state.membership.changes_hands(cluster.node.own());
        let whole_since = state.jobs_whole_since.clone().filter(|_| has_slot);
        Ok(JobLookup { record, whole_since })
    });
    handlers.add(cluster, |cluster, UpdateJobs { records }, _| {
        merge::take(cluster, records);
        Ok(())
    });
    handlers.add(cluster, |cluster, GetVote { job, restarts, home }, _| {
        Ok(votes::vote(cluster, job, restarts, home))
    });
    handlers.add(cluster, |cluster, AcceptRun { record, sets }, _| {
        votes::accept(cluster, record, &sets)
    });
    handlers.add(cluster, |cluster, SetCordon { slot, update }, _| {
        cordons::receive(cluster, slot, update);
        Ok(())
    });
}
