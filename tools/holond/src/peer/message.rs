//! The requests and replies that daemons exchange.

use crate::config::Shared;
use crate::cordons::Word;
use crate::jobs::record::JobRecord;
use crate::jobs::takeover::Vote;
use crate::jobs::users::Account;
use crate::members::{Member, Sets};
use crate::moves::{Inspection, MoveError};
use crate::nodes::NodeInfo;
use holon_api::request::{RunInput, RunSpec, WindowSize};
use holon_api::rows::{EventRow, Hurt, Left, MemoryRow, Moved, ProcessRow};
use holon_api::{ApiError, ProcessId};
use serde::{Deserialize, Serialize};

/// A request to another node's daemon.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(tag = "ask", rename_all = "kebab-case")]
pub(crate) enum PeerRequest {
    /// I am here (again): my jobs, what is cordoned, and my version.
    Hello(Box<Hello>),
    /// How are you?
    Info,
    /// Processes of jobs on your node.
    Rows,
    /// Remote memory on your node.
    Memory,
    /// Which of your processes have memory that is only there?
    Hurt {
        /// Where.
        slot: u32,
    },
    /// For how long have you not heard this node?
    DownFor {
        /// It.
        slot: u32,
        /// Who decides, as I know it: no quorum of others may be on its way.
        sets: Sets,
    },
    /// Your events since this one.
    Events {
        /// The last one known.
        after_seq: u64,
    },
    /// I want this number for a new job: do you know nothing against it?
    JobNumber {
        /// It.
        job: u32,
        /// Who decides, as I know it.
        sets: Sets,
    },
    /// What do you know of this job?
    Job {
        /// The job.
        job: u32,
    },
    /// The job's home seems to be dead: make sure, become its home and start it.
    TakeOver {
        /// Its record, with you as its home.
        record: Box<JobRecord>,
    },
    /// What do you know of this run of a job and of its home?
    Vote {
        /// The job.
        job: u32,
        /// The run.
        restarts: u32,
        /// Its home.
        home: u32,
    },
    /// This is a job's next run: take its record, unless you know another.
    Accept {
        /// The record.
        record: Box<JobRecord>,
        /// Who decides, as I know it.
        sets: Sets,
    },
    /// These jobs changed.
    Jobs {
        /// Their records.
        records: Vec<JobRecord>,
    },
    /// This job may come to your node soon: build its namespaces.
    Prepare {
        /// The job.
        job: u32,
    },
    /// Start a job with its home at yours.
    Run {
        /// What and how.
        spec: Box<RunSpec>,
        /// As whom.
        account: Account,
        /// The asker's number of the client's session.
        session: u64,
    },
    /// A client of a job at yours is back: its terminal goes on with this session of mine.
    Attach {
        /// The job.
        job: u32,
        /// The asker's number of the client's session.
        session: u64,
        /// The size of its terminal.
        size: WindowSize,
    },
    /// Send a signal to the process group of a job's first process at yours, its home.
    SignalMain {
        /// The job.
        job: u32,
        /// The signal.
        signal: i32,
    },
    /// Bytes or news for a session of yours; the blob has the bytes.
    SessionInput {
        /// Your number of it.
        session: u64,
        /// What.
        input: RunInput,
    },
    /// Bytes or news for a session that I began at yours; the blob has the bytes.
    SessionOutput {
        /// Your number of it.
        session: u64,
        /// What.
        output: SessionOutput,
    },
    /// The client is gone.
    SessionClosed {
        /// Your number of it.
        session: u64,
    },
    /// Where does a process run that began at yours?
    Where {
        /// The process.
        process: ProcessId,
    },
    /// Move a process whose body is at yours.
    Migrate {
        /// The process.
        process: ProcessId,
        /// To which slot.
        to: u32,
        /// The UID on whose behalf it moves; 0 for root, a drain or a shutdown.
        requester: u32,
    },
    /// The command line of a process that comes to yours.
    Command {
        /// The process.
        process: ProcessId,
        /// Its command line.
        command: String,
    },
    /// Whether a process whose body is at yours can move.
    Explain {
        /// The process.
        process: ProcessId,
        /// The UID that would request the move.
        requester: u32,
    },
    /// Send a signal to all processes of a job at yours; tell whether there are any.
    Signal {
        /// The job.
        job: u32,
        /// The signal.
        signal: i32,
    },
    /// A job was killed and has no process: its record is over.
    Killed {
        /// The job.
        job: u32,
    },
    /// A job is over: end what is left of it.
    Forget {
        /// The job.
        job: u32,
        /// Its runs up to this one; a later one is another matter.
        restarts: u32,
    },
    /// A node is cordoned or not.
    Cordon {
        /// The node.
        slot: u32,
        /// The word about it.
        word: Word,
    },
    /// What do your clocks say?
    Clocks,
    /// Which numbers of a node's range has a job at yours?
    Numbers {
        /// The job, and which run of it.
        instance: crate::cgroup::Instance,
        /// The node.
        slot: u32,
    },
    /// What of Holon's is at yours?
    Left,
    /// Begin to tear down empty namespaces of jobs at yours.
    Tidy,
    /// Tells a job's home about OOM kills on the sender.
    OomKilled {
        /// The job.
        job: u32,
        /// The total on the sender so far.
        count: u64,
    },
    /// Asks the peer to send any outstanding `OomKilled` before it replies.
    ReportOom {
        /// The job.
        job: u32,
    },
    /// Whether a job has processes at yours.
    HasProcesses {
        /// The job.
        job: u32,
    },
}

/// The state that two daemons exchange when they connect, and periodically afterwards.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Hello {
    /// The daemon's version.
    pub(crate) version: String,
    /// Another number after each start of the daemon.
    pub(crate) life: u64,
    /// Jobs that I know. Those of this version are told before, in [`PeerRequest::Jobs`].
    pub(crate) records: Vec<JobRecord>,
    /// Highest job number that I know of.
    pub(crate) job_max: u32,
    /// The last word about each node's cordon.
    pub(crate) cordons: Vec<(u32, Word)>,
    /// Nodes that are off and have said that they leave.
    #[serde(default)]
    pub(crate) left: Vec<u32>,
    /// I have given you up, as far as memory goes: it is over between these incarnations.
    #[serde(default)]
    pub(crate) given_up: Option<GivenUp>,
    /// What of my nodes.toml must be in yours too.
    pub(crate) config: ConfigWord,
}

/// The parts of a node's configuration and membership that its peers compare with their own.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct ConfigWord {
    /// All that must be the same everywhere.
    pub(crate) shared: Shared,
    /// Who decides, as it knows it.
    pub(crate) member: Member,
}

/// The notice that one module incarnation has declared another dead.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct GivenUp {
    /// The asker's.
    pub(crate) mine: [u8; 16],
    /// The one that was given up.
    pub(crate) yours: [u8; 16],
}

/// A message from the home's end of a session to the client's node.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(tag = "output", rename_all = "kebab-case")]
pub(crate) enum SessionOutput {
    /// The blob was written to stdout.
    Stdout,
    /// The blob was written to stderr.
    Stderr,
    /// The last bytes for stdin were taken.
    StdinTaken,
    /// The command ended.
    Exited {
        /// Its status, or 128+n.
        status: i32,
        /// Why, if Holon ended it.
        note: Option<String>,
        /// The run is lost, and the job may go on elsewhere.
        #[serde(default)]
        again: bool,
    },
}

/// The reply to a [`PeerRequest`].
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(tag = "say", rename_all = "kebab-case")]
pub(crate) enum PeerReply {
    /// Done.
    Done,
    /// No.
    Error(ApiError),
    /// To `Hello`.
    Hello(Box<Hello>),
    /// To `Info`.
    Info(Box<NodeInfo>),
    /// To `Clocks`.
    Clocks(crate::clock::Clocks),
    /// To `Numbers`.
    Numbers {
        /// Of those that are close to each other, one.
        numbers: Vec<u32>,
    },
    /// To `Rows`.
    Rows {
        /// The processes.
        rows: Vec<ProcessRow>,
    },
    /// To `Memory`.
    Memory(Box<MemoryRow>),
    /// To `Hurt`.
    Hurt {
        /// They.
        hurt: Vec<Hurt>,
    },
    /// To `DownFor`.
    DownFor {
        /// For so long; none: it is heard.
        ms: Option<u64>,
    },
    /// To `Events`.
    Events {
        /// Oldest first.
        events: Vec<EventRow>,
        /// The number of the last one that there is.
        last_seq: u64,
    },
    /// To `JobNumber`.
    JobNumber {
        /// Whether it was not known and is noted now.
        granted: bool,
        /// The highest number known.
        max: u32,
    },
    /// To `Job`.
    Job {
        /// It, if known.
        record: Option<Box<JobRecord>>,
        /// Jobs of this home that began later and are not known here have ended.
        whole_since: Option<String>,
    },
    /// To `Run`.
    Started {
        /// The job.
        job: u32,
        /// Its first process.
        process: ProcessId,
        /// The home's number of the session.
        session: u64,
    },
    /// To `Vote`.
    Vote(Vote),
    /// To `Where`.
    Where {
        /// There.
        slot: u32,
    },
    /// To `Migrate`.
    Moved(Moved),
    /// To `Migrate`, if the process did not move.
    NotMoved(MoveError),
    /// To `Explain`.
    Explained(Inspection),
    /// To `Left`.
    Left(Left),
    /// To `HasProcesses`.
    HasProcesses {
        /// Whether.
        has: bool,
    },
}
