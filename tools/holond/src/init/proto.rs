//! The protocol between `holond` and a job init, sent as frames on a Unix socket.

use crate::host::cgroup::Instance;
use crate::host::mounts::NfsMount;
use crate::host::users::{Account, Denied};
use holon_api::request::{Resources, RunSpec};
use serde::{Deserialize, Serialize};
use std::path::PathBuf;

/// How a job init is to be set up; given as JSON in its first argument.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct InitConfig {
    /// The job, and which run of it.
    pub(crate) instance: Instance,
    /// The job's home.
    pub(crate) home: u32,
    /// This node's slot: PIDs are allocated in its range.
    pub(crate) slot: u32,
    /// The host name that the job sees: its first home's.
    pub(crate) hostname: String,
    /// Where to listen.
    pub(crate) socket: PathBuf,
    /// Which files the job sees here.
    pub(crate) view: View,
    /// The offsets of the job's clocks from this node's. `None` on its first home.
    pub(crate) lead: Option<crate::host::clock::Clocks>,
    /// PIDs from this slot's range that the job uses on other nodes, one for each block.
    pub(crate) strays: Vec<u32>,
    /// The limits of the job's cgroup.
    pub(crate) resources: Resources,
    /// Whether that cgroup is in the scope that the user's jobs share.
    pub(crate) shares_scope: bool,
    /// Whether the job has a network namespace of its own.
    pub(crate) has_network: bool,
    /// The job's user, if the job runs in a sandbox.
    pub(crate) sandboxed: Option<Account>,
    /// The mount of a `--via` job, and the user with whose rights it is made.
    pub(crate) workspace: Option<(Box<holon_api::workspace::WorkspaceMount>, Account)>,
}

/// The root file system of a job on one node.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum View {
    /// On the home node, without the module: the node's own root.
    Own,
    /// On the home node: the node's own root, which holonfs serves to the other nodes.
    Served,
    /// On another node: a holonfs mount of the home's root.
    Tree,
    /// On the present or future home of a portable job.
    Portable(Portable),
    /// On the future home of a job whose disk is another node's.
    Displaced(Displaced),
    /// Like `Served`, for a displaced job that returns.
    Returned(Arrival),
    /// The same for a job that has worked on copies, whose inode numbers its images have.
    CarriedBack(Arrival),
}

impl View {
    /// Set if the job is running already, and moves here.
    pub(crate) fn arrival(&self) -> Option<Arrival> {
        match self {
            Self::Portable(portable) => portable.arrival,
            Self::Displaced(Displaced { arrival, .. })
            | Self::Returned(arrival)
            | Self::CarriedBack(arrival) => Some(*arrival),
            Self::Own | Self::Served | Self::Tree => None,
        }
    }
}

/// The root file system of a displaced job.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Displaced {
    /// The directory that becomes the root.
    pub(crate) placeholders: PathBuf,
    /// This node's mounts of the NFS directories in which the job has files open.
    pub(crate) nfs: Vec<NfsMount>,
    pub(crate) log: PathBuf,
    pub(crate) arrival: Arrival,
}

/// What the root file system of a portable job has besides the usual directories.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Portable {
    /// This node's mounts of the job's NFS directories.
    pub(crate) nfs: Vec<NfsMount>,
    pub(crate) log: PathBuf,
    #[serde(default)]
    pub(crate) carried: Vec<super::carried::CarriedMount>,
    #[serde(default)]
    pub(crate) scratch: super::scratch::Scratch,
    #[serde(default)]
    pub(crate) software: super::software::Software,
    /// The user with whose rights the originals among its places are found.
    #[serde(default)]
    pub(crate) user: Option<Box<Account>>,
    /// Whether an arriving job sees this node's `/etc`, like a new one, instead of a copy.
    #[serde(default)]
    pub(crate) has_node_etc: bool,
    /// A link in `/proc` to a detached mount of another job's copy, which this job is to use too.
    #[serde(default)]
    pub(crate) shared_etc: Option<PathBuf>,
    /// Whether it is an ordinary job, which is portable only until it returns to its disk node.
    #[serde(default)]
    pub(crate) will_return: bool,
    /// Set if the job is running already, and moves here.
    pub(crate) arrival: Option<Arrival>,
    /// For such a job, this node's directory for the copies of its old programs and libraries.
    pub(crate) copies: Option<PathBuf>,
}

/// A job whose home is moving to this node.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Arrival {
    /// The PID of its first command, if that is still running.
    pub(crate) command: Option<i32>,
}

/// A request or reply with its request ID.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Numbered<T> {
    /// The request's ID, starting at 1. It is 0 for a notification, or if the requester is gone.
    pub(crate) number: u64,
    /// The request or reply.
    pub(crate) what: T,
}

/// A request to the job init. Replies can arrive out of order.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(tag = "ask", rename_all = "kebab-case")]
pub(crate) enum InitRequest {
    /// Starts a command; the frame has its stdin, stdout and stderr, and its further descriptors.
    Spawn(Box<SpawnSpec>),
    /// Lists the running commands that `Spawn` has started.
    Commands,
    /// Forks a restore helper with this PID for this image.
    Restore {
        /// The module's number of the image.
        image: u64,
        /// The PID that the process has.
        pid: i32,
    },
    /// Allocates a range of the file in the frame, so that its memory is charged to the job.
    Allocate {
        /// The start of the range.
        offset: u64,
        /// Its length in bytes.
        len: u64,
    },
    /// The job's processes have moved here, and this node is its home now.
    Arrived,
    /// Sends a signal: to a PID, to a group if negative, to all if -1.
    Signal {
        /// PID inside the job.
        pid: i32,
        /// Signal number.
        signal: i32,
    },
    /// Gives the terminal to the command that is under job control, or takes it away.
    Foreground {
        /// Whether the command is to have it.
        wanted: bool,
    },
    /// Replaces the set of processes on other nodes for which the init keeps a proxy.
    SetProxies {
        /// The processes.
        processes: Vec<Proxied>,
    },
}

/// A signal for the process that a proxy stands for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[derive(zerocopy::FromBytes, zerocopy::IntoBytes, zerocopy::Immutable)]
#[repr(C)]
pub(crate) struct Received {
    /// The PID of both.
    pub(crate) pid: i32,
    pub(crate) signal: i32,
    /// This and the rest are 0 for `SIGKILL` and `SIGSTOP`, which a proxy cannot catch.
    pub(crate) sender_uid: u32,
    pub(crate) sender_pid: u32,
    /// `si_code`.
    pub(crate) code: i32,
    /// The value of a queued signal.
    pub(crate) value: [u32; 2],
}

/// What a proxy shows of a process on another node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Proxied {
    /// Its PID inside the job.
    pub(crate) pid: i32,
    /// Its real user ID, which decides who may signal it.
    pub(crate) uid: u32,
    /// Its real group ID.
    pub(crate) gid: u32,
    /// Its name, as in `/proc/PID/comm`.
    pub(crate) name: String,
    /// Its arguments, separated by spaces.
    pub(crate) command: String,
}

/// A command to start, with the credentials to run it under.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct SpawnSpec {
    /// The command with its environment and other settings.
    pub(crate) run: RunSpec,
    /// User.
    pub(crate) uid: u32,
    /// Group.
    pub(crate) gid: u32,
    /// Supplementary groups.
    pub(crate) groups: Vec<u32>,
    /// The privileges that it must not have.
    #[serde(default)]
    pub(crate) denied: Denied,
    /// Its login UID, if it was started from a login.
    #[serde(default)]
    pub(crate) login_uid: Option<u32>,
}

/// A reply or notification from the job init.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "say", rename_all = "kebab-case")]
pub(crate) enum InitReply {
    /// The request has succeeded.
    Done {
        /// The PID in the job of the process that was created, or 0.
        pid: i32,
    },
    /// The request has failed.
    Failed {
        /// At which step.
        step: SpawnStep,
        /// With which errno.
        errno: i32,
    },
    /// The reply to `Commands`.
    Commands {
        /// Their PIDs.
        pids: Vec<i32>,
        /// The PIDs and wait statuses of the latest that have exited, oldest first. A daemon may
        /// have died before it has read or stored their `Exited`. Release 0.3.0 does not keep them.
        #[serde(default)]
        exits: Vec<(i32, i32)>,
    },
    /// Notification: a command that `Spawn` started has exited.
    Exited {
        /// Its PID.
        pid: i32,
        /// Its wait status as the kernel gives it.
        status: i32,
    },
    /// Notification: the command that is under job control has stopped or continued.
    Stopped {
        /// The signal that has stopped it, or `None` if it runs again.
        signal: Option<i32>,
    },
    /// Notification: a proxy has received a signal for its process.
    Signalled(Received),
    /// Notification: the job's last process on this node has gone, or its first has appeared.
    Count {
        /// Whether there are processes other than the init.
        empty: bool,
        /// Whether the init applies [`RunSpec::inherited`], which one of release 0.3.0 does not.
        #[serde(default)]
        inherits: bool,
    },
}

/// Steps of starting a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum SpawnStep {
    /// The fork.
    Fork,
    /// Session and terminal.
    Terminal,
    /// Standard streams.
    Streams,
    /// Resource limits.
    Limits,
    /// User and groups.
    User,
    /// Working directory.
    Directory,
    /// The exec; ENOENT means that the command was not found.
    Exec,
    /// A signal could not be sent.
    Signal,
    /// The request was invalid.
    Request,
    /// A range of a file could not be allocated.
    Allocate,
    /// Priorities, signals and the other inherited attributes.
    Attributes,
    /// The file that is its standard input.
    Input,
}

impl SpawnStep {
    /// What the init was doing, to complete "cannot …".
    pub(crate) fn action(self) -> &'static str {
        match self {
            Self::Fork => "fork",
            Self::Terminal => "set up its session and terminal",
            Self::Streams => "set up its standard streams",
            Self::Limits => "set its resource limits",
            Self::User => "set its credentials",
            Self::Directory => "enter its working directory",
            Self::Exec => "execute it",
            Self::Signal => "signal it",
            Self::Allocate => "allocate memory for a file",
            Self::Request => "prepare its process",
            Self::Attributes => "give it your priorities and other attributes",
            Self::Input => "open its input",
        }
    }

    /// All steps, indexed by their numbers on the pipe between the child and the init.
    pub(crate) const ALL: [Self; 12] = [
        Self::Fork,
        Self::Terminal,
        Self::Streams,
        Self::Limits,
        Self::User,
        Self::Directory,
        Self::Exec,
        Self::Signal,
        Self::Request,
        Self::Allocate,
        Self::Attributes,
        Self::Input,
    ];
}
