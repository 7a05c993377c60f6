//! The requests that move a job's home, and their handlers.

use super::copy::Op;
use super::digest::FileDigest;
use super::ports::{self, Port};
use super::software::{self, Listed};
use super::{carry, check, etc, gather, source, target, terminal, Relocator};
use crate::cluster::record::JobRecord;
use crate::host::mounts::NfsMount;
use crate::rpc::request;
use holon_api::arg::Arg;
use holon_api::rows::JobMoved;
use holon_api::{ApiError, Code};
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::Duration;

/// The timeout of [`MoveHome`] and [`CheckHome`], which may have to read gigabytes.
pub(crate) const MOVE_TIME: Duration = Duration::from_secs(3600);
/// Why the home of a job with a mounted workspace does not move.
pub(crate) const HAS_WORKSPACE: &str = "it was started with --via, but without --portable";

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

    fn of(self, job: u32) -> Self {
        Self { error: ApiError { what: format!("cannot move job {job}"), ..self.error }, ..self }
    }
}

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
    pub(super) record: JobRecord,
    pub(super) nfs: Vec<NfsMount>,
    /// The system files that the job has open or mapped.
    pub(super) files: Vec<FileDigest>,
    /// The ports that it needs in the receiver's network.
    #[serde(default)]
    pub(super) ports: Vec<Port>,
}
request!(OfferHome => (), urgent);

/// Checks that the receiver has these packages installed, in any version.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct ComparePackages(pub(super) Vec<String>);
request!(ComparePackages => ());

/// Checks that the receiver has these files. The reply lists those whose content may differ.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct CompareListing(pub(super) Vec<Listed>);
request!(CompareListing => Vec<Arg>);

/// Checks that the receiver's files have this content.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct CompareContents(pub(super) Vec<FileDigest>);
request!(CompareContents => ());

/// Announces the move of a job's home, and removes the job's namespaces on the receiver. The reply
/// is false if they are still in use.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Vacate(pub(super) JobRecord);
request!(Vacate => bool, urgent);

/// Creates the namespaces in which the receiver will run a job as its home. It is not urgent,
/// because it must not overtake the files of an earlier attempt.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct PrepareHome {
    pub(super) record: JobRecord,
    pub(super) nfs: Vec<NfsMount>,
    #[serde(default)]
    pub(super) etc: Option<etc::Version>,
}
// The reply repeats `etc` if that needs no copy. Version 8 sends and expects `null`.
request!(PrepareHome => Option<etc::Version>);

/// A batch of the copy of a job's files. The data of its writes is in the blob.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct CopyFiles {
    pub(super) job: u32,
    pub(super) ops: Vec<Op>,
}
request!(CopyFiles => ());

/// The state of the job's terminal during the freeze.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct SetTerminal {
    pub(super) job: u32,
    pub(super) state: terminal::State,
    /// Whether a client is attached, and will follow the job.
    pub(super) has_client: bool,
}
request!(SetTerminal => ());

/// Reports that the job's processes have moved to the receiver. It can be repeated. The reply is
/// the record of the job's next run, or `None` if the job has not survived there.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct BecomeHome(pub(super) JobRecord);
request!(BecomeHome => Option<JobRecord>, urgent);

/// Registers the request handlers of this module.
pub(super) fn register(relocator: &Arc<Relocator>) {
    let handlers = &relocator.cluster.handlers;
    handlers.add(relocator, |it, how: MoveHome, _| {
        Ok(source::relocate(it, &how).map_err(|stays| stays.of(how.job)))
    });
    handlers.add(relocator, |it, how: LeaveHome, _| Ok(source::leave(it, &how)));
    handlers.add(relocator, |it, CheckLeave(how), _| Ok(check_leave(it, &how)));
    handlers.add(relocator, |it, ConfirmHome { job }, _| Ok(source::confirm(it, job)));
    handlers.add(relocator, |it, CheckHome { job, to, requester, reset_connections }, envelope| {
        let how = LeaveHome { job, to, requester, takes_files: false, reset_connections };
        let ports = check_leave(it, &how).map(|found| ports_for(it, envelope.from, found.ports));
        Ok(ports.map_err(|stays| stays.of(job)))
    });
    handlers.add(relocator, |it, HandOverResults { job, to }, _| {
        carry::hand_over_results(it, job, to).map_err(refusal)
    });
    handlers.add(relocator, |it, GetSharing { job }, _| {
        Ok(super::shared_directories(&it.jobs).get(&job).map(ToString::to_string))
    });
    handlers.add(relocator, |it, GetHomeProgress { job }, _| {
        Ok(it.stored.progress(job).or_else(|| it.outgoing.progress(job)))
    });
    handlers
        .add(relocator, |it, offer: OfferHome, _| target::consider(it, &offer).map_err(refusal));
    handlers.add(relocator, |_, ComparePackages(names), _| {
        software::has_packages(&names).map_err(refusal)
    });
    handlers.add(relocator, |_, CompareListing(all), _| software::compare(all).map_err(refusal));
    handlers.add(relocator, |it, CompareContents(files), _| {
        it.digests.compare(std::path::Path::new("/"), &files).map_err(refusal)
    });
    handlers.add(relocator, |it, Vacate(record), _| Ok(gather::vacate(it, record)));
    handlers.add(relocator, |it, PrepareHome { record, nfs, etc }, _| {
        target::prepare(it, record, &nfs, etc).map_err(refusal)
    });
    handlers.add(relocator, |it, CopyFiles { job, ops }, envelope| {
        target::receive(it, job, &ops, &envelope.blob).map_err(refusal)
    });
    handlers.add(relocator, |it, request: SetTerminal, _| {
        terminal::receive(it, &request).map_err(refusal)
    });
    handlers.add(relocator, |it, BecomeHome(record), _| target::become_home(it, &record));
}

fn check_leave(it: &Relocator, how: &LeaveHome) -> Result<Belongings, Blocked> {
    let job = check::all(it, how)?;
    let ports = ports::summary(&ports::of_job(&job)?);
    Ok(Belongings { carries: job.plan.map(|plan| plan.summary()).unwrap_or_default(), ports })
}

/// The reply to [`CheckHome`] in a form that the node in `slot` can parse.
fn ports_for(it: &Relocator, slot: u32, ports: Vec<String>) -> Option<Vec<String>> {
    const FIRST_VERSION: u32 = 10;
    let version = it.cluster.state().loads.get(&slot).and_then(|it| it.version.parse::<u32>().ok());
    (!ports.is_empty() && version.is_none_or(|it| it >= FIRST_VERSION)).then_some(ports)
}

pub(super) fn refusal(error: anyhow::Error) -> ApiError {
    ApiError::new(Code::Refused, "", format!("{error:#}"))
}

impl Relocator {
    /// Calls the target of a move. Any failure is attributed to that node.
    pub(super) fn ask_target<R: crate::rpc::Request>(
        &self,
        to: u32,
        request: &R,
        blob: &[u8],
    ) -> Result<R::Reply, Blocked> {
        /// Comparing files may take the target long. Its loss ends the wait sooner.
        const TIME: Duration = Duration::from_secs(120);
        self.cluster.call_with_blob(to, request, blob, TIME).map_err(|error| {
            let why = match error {
                crate::rpc::CallError::Refused(error) => error.why,
                other => other.to_string(),
            };
            Blocked::new(Cause::Target, format!("{}: {why}", self.node.config.name(to)))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::ports_for;
    use crate::cluster::load::NodeInfo;

    #[test]
    fn the_previous_release_gets_no_ports() {
        let it = crate::daemon::tests::daemon().relocator.clone();
        for (version, gets_them) in [("9", false), ("10", true)] {
            let info = NodeInfo { version: version.into(), ..NodeInfo::default() };
            it.cluster.state().loads.insert(1, info);
            assert_eq!(ports_for(&it, 1, vec!["tcp 0.0.0.0:80".into()]).is_some(), gets_them);
        }
    }
}
