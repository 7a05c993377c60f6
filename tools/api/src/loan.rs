//! The requests with which a lender takes jobs from a cluster, and returns their state.
//!
//! A connection begins with `Request::Loan`, which has no reply. Each further frame is a
//! [`LoanRequest`], and gets one `Reply::Loan` or `Reply::Error`, in order. A loan does not belong
//! to a connection. An error with `Code::NotFound` means that the loan is over.

use crate::request::Resources;
use crate::rows::ProcessRow;
use serde::{Deserialize, Serialize};

/// The most data in one [`Step::Read`] or [`Step::Write`].
pub const CHUNK_LEN: usize = 256 << 10;

/// Identifies one stay of a job at a lender.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoanId {
    /// The job's number in its own cluster.
    pub job: u32,
    /// A random number, so that no other lender of the account can act for this one.
    pub token: u64,
}

/// A request from a lender.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum LoanRequest {
    /// Asks for a job. The reply is [`LoanReply::Granted`] or [`LoanReply::NoJob`].
    Take(Offer),
    /// Acts on a loan, and renews its lease.
    Step(LoanId, Step),
}

/// What a lender has room for.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Offer {
    /// Its host name.
    pub lender: String,
    /// The name of its ssh key. The node that it is connected to sets this.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// The most memory that the job may be using.
    pub memory_bytes: u64,
    /// The most disk space that it may need.
    pub disk_bytes: u64,
    /// Whether it takes a job without comparing its packages.
    pub any_software: bool,
    /// The jobs that it does not want, because it has failed to run them.
    pub skip: Vec<u32>,
    /// The [`crate::tenancy::Tenant::cpu_features`] of its machine.
    #[serde(default)]
    pub cpu_features: Option<u64>,
}

/// An action on a loan. The reply is [`LoanReply::Done`] unless another one is named.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Step {
    /// Reads the job's checkpoint into the blob of the reply, until the first [`Step::Commit`].
    Read {
        /// The position in the file.
        offset: u64,
    },
    /// Reports the job's processes. The reply is [`LoanReply::Renewed`].
    Renew {
        /// The rows of the lender's own `ps`.
        processes: Vec<ProcessRow>,
        /// How many signals the lender has delivered during this loan.
        delivered: usize,
    },
    /// Appends the frame's blob to the file that the lender is sending.
    Write {
        /// The length of the file so far, or 0 to begin a new one.
        offset: u64,
    },
    /// Makes the checkpoint at the end of that file the job's last one.
    Commit,
    /// Ends the job, whose directories and log are at the end of that file.
    Finish {
        /// The exit status of its command, or 128+n.
        status: u8,
    },
    /// Ends the loan. The job continues in its cluster from the last committed checkpoint.
    Return {
        /// The reason, for the job's user.
        why: String,
    },
}

/// A job that has stopped in its cluster, and is the lender's to run.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Grant {
    /// The loan.
    pub id: LoanId,
    /// The job's command line, for display.
    pub command: String,
    /// The length of its checkpoint, which is an exported file.
    pub len: u64,
    /// The limits of its cgroup.
    pub resources: Resources,
    /// What it sees of its user and its cluster.
    pub sandbox: crate::tenancy::Sandbox,
    /// The packages of its home, as `name=version`.
    pub packages: Vec<String>,
    /// The time between its checkpoints.
    pub every_ms: u64,
}

/// A reply to a lender.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(tag = "loan", rename_all = "kebab-case")]
pub enum LoanReply {
    /// The lender has a new job.
    Granted(Grant),
    /// No job can leave at present.
    NoJob,
    /// The step has succeeded.
    Done,
    /// The loan continues.
    Renewed {
        /// The signals for all of the job's processes that follow the delivered ones.
        signals: Vec<i32>,
        /// Whether the lender has to stop the job, commit a checkpoint, and return it.
        recall: bool,
    },
}
