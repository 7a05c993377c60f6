//! The requests that move a job's home.

use crate::cluster::record::JobRecord;
use crate::host::mounts::NfsMount;
use crate::init::software::Software;
use crate::job_files::blocked::Blocked;
use crate::job_files::copy::Op;
use crate::job_files::digest::FileDigest;
use crate::job_files::etc;
use crate::rpc::request;
use crate::transfer::ports::Port;
use holon_api::rows::JobMoved;
use serde::{Deserialize, Serialize};

/// Asks a job's home to hand it over to the node in slot `to`. An ordinary job takes its files
/// along.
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
    /// See [`JobRecord::stays_away`].
    pub(crate) stays_away: bool,
    pub(crate) reset_connections: bool,
    /// Whether this move has passed a [`CheckLeave`].
    pub(crate) is_checked: bool,
    /// Whether this node shuts down or sleeps at a deadline, even if it still has the job's memory.
    pub(crate) goes_down: bool,
}
request!(LeaveHome => Result<JobMoved, Blocked>);

impl From<MoveHome> for LeaveHome {
    fn from(MoveHome { job, to, requester, reset_connections }: MoveHome) -> Self {
        Self {
            job,
            to,
            requester,
            takes_files: true,
            stays_away: true,
            reset_connections,
            is_checked: false,
            goes_down: false,
        }
    }
}

/// Makes the checks of [`LeaveHome`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct CheckLeave(pub(crate) LeaveHome);
request!(CheckLeave => Result<Belongings, Blocked>);

/// Like [`LeaveHome`] and [`ConfirmHome`], for ordinary jobs that are to work in one copy of their
/// files. The reply lacks those that have ended.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct LeaveTogether {
    pub(crate) jobs: Vec<u32>,
    /// It applies to each of them, whichever it names.
    pub(crate) how: LeaveHome,
}
request!(LeaveTogether => Result<Vec<JobMoved>, Blocked>);

/// Makes the checks of [`LeaveTogether`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct CheckTogether(pub(crate) LeaveTogether);
request!(CheckTogether => Result<Vec<(u32, Belongings)>, Blocked>);

/// Asks whether the receiver can give jobs one copy. Release 0.3.0 does not know this.
/// Only for cluster version 10. Its handler has to stay one release longer, for the nodes that ask.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct OfferGroup;
request!(OfferGroup => ());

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

/// Asks a job's home what it shares there with other jobs.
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
    #[serde(default)]
    pub(crate) software: Software,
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
