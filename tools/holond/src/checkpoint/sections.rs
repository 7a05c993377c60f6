//! The sections of a checkpoint that describe the job and its processes.
//!
//! These types are a stored format: a field may be added with a default, but never be renamed or
//! given another meaning. Whatever is read from an exported file is untrusted.

use holon_api::arg::Arg;
use holon_checkpoint_file::Content;
use serde::{Deserialize, Serialize};

/// Has a [`Job`].
pub(crate) const JOB: &str = "job";
/// Has the [`Processes`].
pub(crate) const PROCESSES: &str = "processes";
/// Has a `terminal::State`, and exists only if the job has a terminal.
pub(crate) const TERMINAL: &str = "terminal";

/// The job as it was saved.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Job {
    /// Its number, which the images and the path of its log contain.
    pub(crate) number: u32,
    pub(crate) name: Option<String>,
    /// Its command line, for display.
    pub(crate) command: String,
    pub(crate) uid: u32,
    pub(crate) gid: u32,
    pub(crate) user: String,
    /// The PID of its command.
    pub(crate) main_pid: u32,
    /// The exit status of its command, if that has exited and left other processes behind.
    pub(crate) status: Option<i32>,
    /// Whether it has lost a process, so that a job which continues it must not report success.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_lost_work: bool,
    /// The host name that it sees.
    pub(crate) hostname: String,
    pub(crate) addresses: Vec<ipnet::IpNet>,
    pub(crate) nfs: Vec<Nfs>,
    /// Further mounts, which it does not use and which become stubs where they are missing.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) unused_nfs: Vec<Nfs>,
    /// The name of the node that has saved it.
    pub(crate) node: String,
    /// When it was frozen, RFC 3339.
    pub(crate) taken: String,
}

/// An NFS directory that the job sees. A restore uses the options of its own node's mount.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Nfs {
    pub(crate) path: Arg,
    /// `server:/directory`, as `mountinfo` escapes it.
    pub(crate) source: String,
    pub(crate) is_read_only: bool,
}

/// The images and the memory of all processes.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Processes {
    /// The manifests and the freeze image, as a relocation sends them, but with empty pagemaps.
    pub(crate) manifests: Content,
    pub(crate) freeze_image: Content,
    /// The private pages of each process, in the order of the manifests. An offset is an address.
    /// In a file mapping, an extent of zeros differs from a gap, which shows the file.
    pub(crate) memory: Vec<Content>,
    /// The job's clocks in the freeze. No process has seen a later time.
    pub(crate) clocks: Clocks,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Clocks {
    pub(crate) monotonic_ns: i64,
    pub(crate) boottime_ns: i64,
    pub(crate) realtime_ns: i64,
}
