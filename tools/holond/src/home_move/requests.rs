//! The requests that move a job's home, and their handlers.

use super::{source, target, HomeMoves};
use crate::cluster::record::JobRecord;
use crate::host::mounts::NfsMount;
use crate::job_files::blocked::{refusal, Blocked};
use crate::job_files::copy::Op;
use crate::job_files::digest::FileDigest;
use crate::job_files::{carry, etc};
use crate::rpc::request;
use crate::transfer::ports::{self, Port};
use holon_api::rows::JobMoved;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// Asks a job's home to hand it over to the node in slot `to`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct MoveHome {
    pub(crate) job: u32,
    pub(crate) to: u32,
    /// The UID on whose behalf it moves, which is 0 for a drain.
    pub(crate) requester: u32,
    /// Whether the connections that leave it are reset, instead of keeping it here.
    #[serde(default)]
    pub(crate) reset_connections: bool,
}
request!(MoveHome => Result<JobMoved, Blocked>);

/// Like [`MoveHome`], but replies before the files that the job leaves behind are saved. A node
/// sends this and [`ConfirmHome`] only to itself.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct LeaveHome {
    pub(crate) job: u32,
    pub(crate) to: u32,
    pub(crate) requester: u32,
    /// Whether an ordinary job takes its files along, instead of being displaced.
    pub(crate) takes_files: bool,
    pub(crate) reset_connections: bool,
}
request!(LeaveHome => Result<JobMoved, Blocked>);

/// Makes the checks of [`LeaveHome`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct CheckLeave(pub(crate) LeaveHome);
request!(CheckLeave => Result<Belongings, Blocked>);

/// What a job would take along, for display.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Belongings {
    /// The files of an ordinary job.
    pub(crate) carries: Vec<String>,
    /// The ports at which it can be reached.
    pub(crate) ports: Vec<String>,
}

/// Waits for the end of a move for which [`LeaveHome`] has succeeded.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ConfirmHome {
    pub(crate) job: u32,
}
request!(ConfirmHome => Result<(), Blocked>);

/// Makes the checks of [`MoveHome`] without disturbing the job.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct CheckHome {
    pub(crate) job: u32,
    pub(crate) to: u32,
    pub(crate) requester: u32,
    #[serde(default)]
    pub(crate) reset_connections: bool,
}
// The reply has the job's ports, if it has any. Version 9 sends and expects `null`.
request!(CheckHome => Result<Option<Vec<String>>, Blocked>);

/// Moves the results that the sender keeps for an ended job. A node sends this only to itself.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct HandOverResults {
    pub(crate) job: u32,
    pub(crate) to: u32,
}
request!(HandOverResults => ());

/// Asks what a [`MoveHome`] is doing; `None` if none is in progress.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct GetHomeProgress {
    pub(crate) job: u32,
}
request!(GetHomeProgress => Option<String>);

/// Asks a job's home what it shares there with other jobs. Release 0.2.0 does not know this.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct GetSharing {
    pub(crate) job: u32,
}
request!(GetSharing => Option<String>);

/// Asks whether the receiver could be the home of a job.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct OfferHome {
    pub(crate) record: JobRecord,
    pub(crate) nfs: Vec<NfsMount>,
    /// The system files that the job has open or mapped.
    pub(crate) files: Vec<FileDigest>,
    /// The ports that it needs in the receiver's network.
    #[serde(default)]
    pub(crate) ports: Vec<Port>,
}
request!(OfferHome => (), urgent);

/// Creates the namespaces in which the receiver will run a job as its home. It is not urgent,
/// because it must not overtake the files of an earlier attempt.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct PrepareHome {
    pub(crate) record: JobRecord,
    pub(crate) nfs: Vec<NfsMount>,
    #[serde(default)]
    pub(crate) etc: Option<etc::Version>,
}
// The reply repeats `etc` if that needs no copy.
request!(PrepareHome => Option<etc::Version>);

/// A batch of the copy of a job's files. The data of its writes is in the blob.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct CopyFiles {
    pub(crate) job: u32,
    pub(crate) ops: Vec<Op>,
}
request!(CopyFiles => ());

/// Reports that the job's processes have moved to the receiver. It can be repeated. The reply is
/// the record of the job's next run, or `None` if the job has not survived there.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct BecomeHome(pub(super) JobRecord);
request!(BecomeHome => Option<JobRecord>, urgent);

/// Registers the request handlers of this module.
pub(crate) fn register(handle: &Arc<HomeMoves>) {
    let handlers = &handle.cluster.handlers;
    handlers.add(handle, |it, how: MoveHome, _| {
        Ok(source::relocate(it, &how).map_err(|stays| stays.of(how.job)))
    });
    handlers.add(handle, |it, how: LeaveHome, _| Ok(source::leave(it, &how)));
    handlers.add(handle, |it, CheckLeave(how), _| Ok(check_leave(it, &how)));
    handlers.add(handle, |it, ConfirmHome { job }, _| Ok(source::confirm(it, job)));
    handlers.add(handle, |it, CheckHome { job, to, requester, reset_connections }, envelope| {
        let how = LeaveHome { job, to, requester, takes_files: false, reset_connections };
        let ports = check_leave(it, &how).map(|found| ports_for(it, envelope.from, found.ports));
        Ok(ports.map_err(|stays| stays.of(job)))
    });
    handlers.add(handle, |it, HandOverResults { job, to }, _| {
        carry::hand_over_results(&it.files, job, to).map_err(refusal)
    });
    handlers.add(handle, |it, GetSharing { job }, _| {
        Ok(crate::job_files::ordinary::sharing::shared_directories(&it.jobs)
            .get(&job)
            .map(ToString::to_string))
    });
    handlers.add(handle, |it, GetHomeProgress { job }, _| {
        Ok(it.checkpoints.replicas.progress(job).or_else(|| it.transfers.outgoing.progress(job)))
    });
    handlers.add(handle, |it, offer: OfferHome, _| target::consider(it, &offer).map_err(refusal));
    handlers.add(handle, |it, PrepareHome { record, nfs, etc }, _| {
        target::prepare(it, record, &nfs, etc).map_err(refusal)
    });
    handlers.add(handle, |it, CopyFiles { job, ops }, envelope| {
        target::receive(it, job, &ops, &envelope.blob).map_err(refusal)
    });
    handlers.add(handle, |it, BecomeHome(record), _| target::become_home(it, &record));
}

fn check_leave(it: &HomeMoves, how: &LeaveHome) -> Result<Belongings, Blocked> {
    let job = crate::home_move::check::all(it, how)?;
    let ports = ports::summary(&ports::of_job(&job)?);
    Ok(Belongings { carries: job.plan.map(|plan| plan.summary()).unwrap_or_default(), ports })
}

/// The reply to [`CheckHome`] in a form that the node in `slot` can parse.
fn ports_for(it: &HomeMoves, slot: u32, ports: Vec<String>) -> Option<Vec<String>> {
    const FIRST_VERSION: u32 = 10;
    let version = it.cluster.state().loads.get(&slot).and_then(|it| it.version.parse::<u32>().ok());
    (!ports.is_empty() && version.is_none_or(|it| it >= FIRST_VERSION)).then_some(ports)
}

#[cfg(test)]
mod tests {
    use super::ports_for;
    use crate::cluster::nodes::load::NodeInfo;

    #[test]
    fn the_previous_release_gets_no_ports() {
        let it = crate::daemon::tests::daemon().home_moves.clone();
        for (version, gets_them) in [("9", false), ("10", true)] {
            let info = NodeInfo { version: version.into(), ..NodeInfo::default() };
            it.cluster.state().loads.insert(1, info);
            assert_eq!(ports_for(&it, 1, vec!["tcp 0.0.0.0:80".into()]).is_some(), gets_them);
        }
    }
}
