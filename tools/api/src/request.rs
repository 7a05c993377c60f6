//! Requests and replies over the Unix socket.

use crate::arg::Arg;
use crate::error::ApiError;
use crate::id::ProcessId;
use crate::inherit::{Granted, Inherited};
use crate::rows::{
    BalanceRow, DrainResult, EventRow, Explanation, Impact, JobMoved, JobRow, JobSaved, List,
    MemoryRow, Moved, NodeRow, ProcessRow, Status, StoredCheckpoint,
};
use crate::trace::{Batch, TraceSpec};
use serde::{Deserialize, Serialize};

/// Longest request, in bytes of JSON: a command with all of its environment.
pub const REQUEST_LEN_MAX: usize = 1 << 20;

/// Encodes a flag as its opposite.
mod negated {
    use serde::{Deserialize, Deserializer, Serializer};

    pub(super) fn serialize<S: Serializer>(flag: &bool, out: S) -> Result<S::Ok, S::Error> {
        out.serialize_bool(!*flag)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(input: D) -> Result<bool, D::Error> {
        bool::deserialize(input).map(|flag| !flag)
    }
}

/// A request from a client; each connection carries one.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(tag = "request", rename_all = "kebab-case")]
pub enum Request {
    /// The whole cluster in short.
    Status,
    /// The nodes.
    NodeList,
    /// The jobs, those that ended lately too if `all`.
    JobList {
        /// Also those that have ended.
        all: bool,
        /// Do not count their processes, which takes a request to every node.
        #[serde(default)]
        brief: bool,
    },
    /// All processes of all jobs.
    Ps,
    /// Remote memory of all nodes.
    Memory,
    /// What would be hurt by a node's loss.
    Blast {
        /// The node.
        node: String,
    },
    /// What happened.
    Events {
        /// Stay and tell what happens next.
        follow: bool,
    },
    /// Start a job. The client's stdin, stdout and stderr come with the frame.
    Run(Box<RunSpec>),
    /// Go on with a job that this client started. Its stdin, stdout and stderr come with the frame,
    /// unless they are a terminal.
    Attach(Attach),
    /// Start another command in a running job. The descriptors are as for [`Request::Run`].
    JobExec {
        /// The job.
        job: u32,
        /// The command.
        spec: Box<RunSpec>,
    },
    /// Send the log of a detached job, as [`Reply::Stdout`].
    JobLogs {
        /// The job.
        job: u32,
        /// Start this many lines before the end.
        tail: Option<u64>,
        /// Continue until the job has ended, and then send [`Reply::Exited`].
        follow: bool,
    },
    /// Wait until a job has ended, and send [`Reply::Exited`].
    JobWait {
        /// The job.
        job: u32,
        /// Report failing checkpoints with [`Reply::Progress`], which older clients do not expect.
        /// It is sent as `quiet: false`, because `serve` of release 0.2.0 refuses a request with an
        /// unknown option that is true.
        #[serde(default, rename = "quiet", with = "negated")]
        #[serde(skip_serializing_if = "std::ops::Not::not")]
        warn: bool,
    },
    /// Copy the directories that a job carries to the client's node.
    JobFetch {
        /// The job.
        job: u32,
        /// The absolute path of an empty or new directory, or `None` to discard the results.
        to: Option<Arg>,
    },
    /// List, recover or free the files that are kept for the caller.
    Files(crate::files::FilesRequest),
    /// Move a job's home.
    JobMove {
        /// The job.
        job: u32,
        /// The new home.
        to: String,
        /// Only check whether it can move.
        dry_run: bool,
        /// Reset the connections that leave the job, instead of refusing.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        reset_connections: bool,
    },
    /// Save or restore a job.
    Checkpoint(CheckpointRequest),
    /// Move a process.
    Migrate {
        /// The process.
        process: ProcessId,
        /// The node to move to.
        to: String,
    },
    /// Tell whether a process can move.
    Explain {
        /// The process.
        process: ProcessId,
    },
    /// What the load balancers see.
    Balance,
    /// Pause or resume load balancing on all nodes.
    BalancePause {
        /// Whether to pause.
        paused: bool,
    },
    /// Keep the load balancer from moving a process and its descendants, or allow it again.
    Pin {
        /// The process.
        process: ProcessId,
        /// Whether to pin it.
        pinned: bool,
    },
    /// Start a drain, or join the one in progress.
    Drain {
        /// The node.
        node: String,
        /// How to drain it.
        #[serde(flatten)]
        spec: DrainSpec,
        /// Only tell what would be done.
        dry_run: bool,
        /// Do not wait for the result.
        #[serde(default)]
        detach: bool,
    },
    /// Show the progress and the result of a node's latest drain.
    DrainWatch {
        /// The node.
        node: String,
    },
    /// Stop a drain. The node stays cordoned.
    DrainCancel {
        /// The node.
        node: String,
    },
    /// Keep new work off a node.
    Cordon {
        /// The node.
        node: String,
        /// Why, for those who look at the node later.
        reason: String,
    },
    /// Cancel a node's drain, and let new work in again.
    Undrain {
        /// The node.
        node: String,
    },
    /// The machine goes down: move what can go on elsewhere, and end the rest. The daemon's own
    /// program asks it.
    Shutdown {
        /// Moves nothing more after this long.
        timeout_ms: u64,
    },
    /// Like [`Self::Shutdown`], but the machine only sleeps, and keeps its own jobs.
    Suspend {
        /// Moves nothing more after this long.
        timeout_ms: u64,
    },
    /// Send a signal to every process of a job.
    JobKill {
        /// The job.
        job: u32,
        /// The signal's number.
        signal: i32,
    },
    /// Record what a job's threads do. The client ends the trace early by shutting down the writing
    /// side of its socket.
    Trace(TraceSpec),
    /// Begin the session of a lender; see [`crate::loan`].
    Loan {
        /// The name of the lender's ssh key, which `clusterctl serve` fills in.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        key: Option<String>,
    },
    /// Change the set of nodes.
    Members(crate::members::MembersRequest),
    /// Run the jobs of another cluster on this machine.
    Tenancy(crate::tenancy::TenancyRequest),
    /// Show or change a service.
    Service(crate::service::ServiceRequest),
    /// List or change the volumes.
    Volume(crate::volume::VolumeRequest),
    /// The daemon's and the module's versions.
    Version,
}

/// What to do with a checkpoint.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(tag = "action", rename_all = "kebab-case")]
pub enum CheckpointRequest {
    /// Have the cluster store a checkpoint.
    Store {
        /// The job.
        job: u32,
        /// Reset the connections that leave the job, instead of refusing.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        reset_connections: bool,
    },
    /// Continue a job from its last stored checkpoint.
    RollBack {
        /// The job.
        job: u32,
        /// Use the checkpoint before, if the last one is unfinished or damaged.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        previous: bool,
    },
    /// Write a checkpoint to the empty file that comes with the frame. The client cancels this by
    /// shutting down the writing side of its socket.
    Export {
        /// The job.
        job: u32,
        /// End the job afterwards.
        stop: bool,
        /// Reset the connections that leave the job, instead of refusing.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        reset_connections: bool,
    },
    /// Start a job from the file that comes with the frame.
    Import {
        /// Its user, name and limits.
        spec: Box<RunSpec>,
        /// Start nothing.
        only_check: bool,
    },
}

/// The options of a drain.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DrainSpec {
    /// Why, for those who look at the node later.
    pub reason: String,
    /// Start no move after this long; the node stays cordoned.
    pub timeout_ms: u64,
    /// Keep trying until then, even if nothing can move at present.
    #[serde(default)]
    pub persist: bool,
    /// End whatever has not moved.
    #[serde(default)]
    pub force: bool,
    /// Also move the jobs that use the node's disk.
    #[serde(default)]
    pub allow_wait: bool,
    /// Whether ordinary jobs leave with their files. By default the node's `nodes.toml` decides.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub carry: Option<bool>,
    /// Reset the connections that leave a job, instead of letting it stay.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub reset_connections: bool,
    /// The jobs that share a directory do not depend on each other, so each may get its own copy.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub independent: bool,
}

/// The limits of a job's cgroup on each node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Resources {
    /// The most memory.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub memory_bytes: Option<u64>,
    /// The most CPU time, in per cent of one CPU.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cpu_percent: Option<u32>,
}

impl Resources {
    /// Whether there is no limit.
    pub fn is_unlimited(&self) -> bool {
        *self == Self::default()
    }
}

/// How the first process of a job is started.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunSpec {
    /// The command.
    pub argv: Vec<Arg>,
    /// Environment strings `NAME=value`.
    pub env: Vec<Arg>,
    /// Working directory.
    pub cwd: Arg,
    /// File mode mask.
    pub umask: u32,
    /// Soft and hard limits by resource number.
    pub limits: Vec<Limit>,
    /// The job's home, if not this node.
    pub on: Option<String>,
    /// What to do when the job is lost with a node.
    pub restart: Restart,
    /// Run as this user (name or number), if not as the caller.
    pub uid: Option<String>,
    /// Do not stay connected.
    pub detach: bool,
    /// Make a terminal for the job.
    pub terminal: Option<WindowSize>,
    /// Whether the job is balanced. If the user has not said, its first home decides.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub balance: Option<bool>,
    /// The job's name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// The limits of its cgroup.
    #[serde(default, skip_serializing_if = "Resources::is_unlimited")]
    pub resources: Resources,
    /// Hide the home's own disk from it, so that its home can move.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub portable: bool,
    /// The absolute paths of further directories that move with a portable job.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub carry: Vec<Arg>,
    /// The time between its checkpoints.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub checkpoint_every_ms: Option<u64>,
    /// Readers get its output only once a checkpoint has it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub hold_output: bool,
    /// Its packets are held too, and waiting output causes a checkpoint.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub tandem: bool,
    /// Its own IP addresses, which move with its processes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub addresses: Vec<ipnet::IpNet>,
    /// Whether a lender may run it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub may_leave: bool,
    /// Its tools count the CPUs of one node, even if it is balanced.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub node_cpus: bool,
    /// It keeps its status although it has lost a process.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub accept_loss: bool,
    /// Every checkpoint and move of its home resets the connections that leave it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub reset_connections: bool,
    /// Where it sees its directory, if that is a copy from a client outside the cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub workspace: Option<Box<crate::workspace::WorkspaceMount>>,
    /// It is a login, which joins the job of its user's other logins on this node.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub login: bool,
    /// Its further settings, if it is a service.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub service: Option<crate::service::ServiceSpec>,
    /// The rest of the caller's state. Only a client that sends this gets [`Reply::Inherited`] and
    /// [`Reply::StdinRead`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub inherited: Option<Box<Inherited>>,
}

/// The entry of [`RunSpec::env`] that names a trace. The job's home removes it, so it is neither
/// stored for a restart nor seen by the command.
const TRACE_ENTRY: &str = "HOLON_TRACE_ID=";

impl RunSpec {
    /// Whether a signal would end the command at its start.
    pub fn is_ended_by(&self, signal: i32) -> bool {
        crate::inherit::is_fatal(signal)
            && !self.inherited.as_ref().is_some_and(|it| it.attributes.withstands(signal))
    }

    /// Changes the inherited state, if there is any.
    pub fn change_inherited(&mut self, change: impl FnOnce(&mut Inherited)) {
        if let Some(inherited) = &mut self.inherited {
            change(inherited);
        }
    }

    /// Has the job recorded by a trace that is waiting for one.
    pub fn set_trace(&mut self, id: u64) {
        self.env.push(Arg::Text(format!("{TRACE_ENTRY}{id}")));
    }

    /// Removes and returns the ID that [`Self::set_trace`] has added.
    pub fn take_trace(&mut self) -> Option<u64> {
        let Arg::Text(entry) = self.env.last()? else { return None };
        let id = entry.strip_prefix(TRACE_ENTRY)?.parse().ok()?;
        self.env.pop();
        Some(id)
    }
}

/// The request of a client that reconnects to its job.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attach {
    /// The job.
    pub job: u32,
    /// The size of the client's terminal, if the job got one of its own.
    pub terminal: Option<WindowSize>,
    /// The run that the client was connected to is lost: it waits for the next one.
    pub lost: bool,
    /// The job is detached, and must not be hung up when this client goes.
    #[serde(default)]
    pub detached: bool,
}

/// One resource limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Limit {
    /// `RLIMIT_*`.
    pub resource: u32,
    /// Soft limit.
    pub soft: u64,
    /// Hard limit.
    pub hard: u64,
}

/// The restart policy of a job, which applies after a node failure.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Restart {
    /// It ends.
    #[default]
    Never,
    /// Its command is executed again elsewhere.
    Exec,
}

impl Restart {
    /// As on the command line.
    pub fn name(self) -> &'static str {
        match self {
            Self::Never => "never",
            Self::Exec => "exec",
        }
    }
}

/// A terminal's size.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WindowSize {
    /// Lines.
    pub rows: u16,
    /// Columns.
    pub columns: u16,
}

/// A message from a `run` client after its job has started. For `Stdin` the data is in the frame's
/// blob, and an empty blob means end of file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "input", rename_all = "kebab-case")]
pub enum RunInput {
    /// Bytes for the command's stdin.
    Stdin,
    /// The terminal's size changed.
    Resize(WindowSize),
    /// Send this signal to the command's process group.
    Signal {
        /// The signal's number.
        signal: i32,
    },
    /// Make the command the foreground job of its terminal, or a background job. This needs
    /// [`Granted::job_control`].
    Foreground {
        /// Whether it is to be in the foreground.
        wanted: bool,
    },
}

/// A reply from the daemon.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(tag = "reply", rename_all = "kebab-case")]
pub enum Reply {
    /// Done, nothing to tell.
    Done {
        /// One line for people.
        note: String,
    },
    /// It failed.
    Error(ApiError),
    /// To [`Request::Status`].
    Status(Box<Status>),
    /// To [`Request::NodeList`].
    Nodes(List<NodeRow>),
    /// To [`Request::JobList`].
    Jobs(List<JobRow>),
    /// To [`Request::Ps`].
    Processes(List<ProcessRow>),
    /// To [`Request::Memory`].
    Memory(List<MemoryRow>),
    /// To [`Request::Balance`].
    Balance(List<BalanceRow>),
    /// To [`Request::Blast`].
    Blast(Box<Impact>),
    /// To each request in the session of a lender.
    Loan(crate::loan::LoanReply),
    /// To [`Request::Tenancy`], and to each further frame of its connection.
    Tenancy(crate::tenancy::TenancyReply),
    /// To [`Request::Files`].
    Files(crate::files::FilesReply),
    /// To [`Request::Service`].
    Service(crate::service::ServiceReply),
    /// To [`Request::Volume`].
    Volume(crate::volume::VolumeReply),
    /// To [`Request::Events`]; with `follow`, many.
    Events(List<EventRow>),
    /// Precedes [`Reply::Started`]: what the command has received of [`RunSpec::inherited`].
    Inherited(Granted),
    /// To [`Request::Run`]: the job has its number.
    Started {
        /// The number.
        job: u32,
        /// Its first process.
        process: ProcessId,
        /// Whether standard streams go through this connection.
        streamed: bool,
    },
    /// The command wrote the frame's blob to stdout (or to its terminal).
    Stdout,
    /// The command wrote the frame's blob to stderr.
    Stderr,
    /// The bytes of the last [`RunInput::Stdin`] were taken: send the next.
    StdinTaken,
    /// Precedes [`Reply::Exited`] if the input was relayed to a pipe.
    StdinRead {
        /// How many bytes the command has read in all.
        len: u64,
    },
    /// A command under job control has stopped.
    Stopped {
        /// The signal that has stopped it.
        signal: i32,
    },
    /// It runs again or has ended, and the client has not asked for that.
    Continued,
    /// The command ended.
    Exited {
        /// Its status, or 128+n.
        status: i32,
        /// If Holon ended it: why.
        note: Option<String>,
        /// This run of the job is lost, but the job may go on: see [`Request::Attach`].
        #[serde(default)]
        again: bool,
    },
    /// The streams are cut, and the command may go on. A terminal can be had again by
    /// [`Request::Attach`]; what was in a pipe is lost.
    Cut {
        /// Why.
        why: String,
    },
    /// The job's terminal has moved with its home, and [`Request::Attach`] connects to it there.
    /// Input that was not acknowledged has been discarded.
    HomeMoved,
    /// To [`Request::Migrate`].
    Moved(Moved),
    /// To [`Request::JobMove`].
    JobMoved(JobMoved),
    /// To [`CheckpointRequest::Export`].
    JobSaved(JobSaved),
    /// To [`CheckpointRequest::Store`] and [`CheckpointRequest::RollBack`].
    Checkpoint(StoredCheckpoint),
    /// To [`Request::Explain`].
    Explained(Explanation),
    /// What a drain is going to do: one line each.
    Plan {
        /// The lines.
        lines: Vec<String>,
    },
    /// How far a drain is, or what becomes of a job: one line.
    Progress {
        /// The line.
        line: String,
    },
    /// To [`Request::Drain`].
    Drained(Box<DrainResult>),
    /// To [`Request::Trace`]: the nodes are recording. [`Reply::Done`] follows the last records.
    Tracing {
        /// The ID of the trace, for [`RunSpec::set_trace`].
        id: u64,
    },
    /// Records of a trace.
    Trace {
        /// The node that made them.
        node: String,
        /// The records.
        batch: Batch,
    },
    /// A trace continues without one of its nodes.
    TraceLost {
        /// The node.
        node: String,
        /// Why.
        why: String,
    },
    /// To [`Request::Version`].
    Version {
        /// The daemon's.
        daemon: String,
        /// The module's; empty if not loaded.
        module: String,
    },
}
