//! The requests and replies that daemons exchange.

use crate::cluster::cordons::Word;
use crate::cluster::load::NodeInfo;
use crate::cluster::membership::Sets;
use crate::cluster::peers::Hello;
use crate::cluster::record::JobRecord;
use crate::cluster::takeover::Vote;
use crate::host::users::Account;
use crate::job::session::SessionOutput;
use crate::migrate::outcome::{Inspection, MoveError};
use holon_api::request::{RunInput, RunSpec, WindowSize};
use holon_api::rows::{EventRow, Hurt, Left, MemoryRow, Moved, ProcessRow};
use holon_api::{ApiError, ProcessId};
use serde::{Deserialize, Serialize};

/// A request to another node's daemon.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(tag = "ask", rename_all = "kebab-case")]
pub(crate) enum PeerRequest {
    /// Exchanges state after a connection or a daemon restart.
    Hello(Box<Hello>),
    /// Returns the receiver's load and capacity.
    Info,
    /// Lists the job processes on the receiver.
    Rows,
    /// Returns the receiver's remote memory statistics.
    Memory,
    /// Lists the receiver's processes that have pages stored only on one node.
    Hurt {
        /// That node.
        slot: u32,
    },
    /// Asks for how long the receiver has seen a node down.
    DownFor {
        /// The node.
        slot: u32,
        /// The sender's memberships. The receiver abstains if it knows of others.
        sets: Sets,
    },
    /// Returns the receiver's events after a sequence number.
    Events {
        /// The last one known.
        after_seq: u64,
    },
    /// Asks the receiver to grant a number for a new job.
    JobNumber {
        /// The proposed number.
        job: u32,
        /// The sender's memberships.
        sets: Sets,
    },
    /// Returns the receiver's record of a job.
    Job {
        /// The job.
        job: u32,
    },
    /// Asks the receiver to confirm that a job's home has failed, and to restart the job.
    TakeOver {
        /// The new record, which names the receiver as the home.
        record: Box<JobRecord>,
    },
    /// Asks for the receiver's vote on whether a run of a job is dead.
    Vote {
        /// The job.
        job: u32,
        /// The run.
        restarts: u32,
        /// Its home.
        home: u32,
    },
    /// Asks the receiver to accept the record of a job's next run, unless it has a rival one.
    Accept {
        /// The record.
        record: Box<JobRecord>,
        /// The sender's memberships.
        sets: Sets,
    },
    /// Replicates changed job records.
    Jobs {
        /// Their records.
        records: Vec<JobRecord>,
    },
    /// Creates a job's namespaces on the receiver before a process arrives.
    Prepare {
        /// The job.
        job: u32,
    },
    /// Starts a job with the receiver as its home.
    Run {
        /// The command and its environment.
        spec: Box<RunSpec>,
        /// The credentials to run it under.
        account: Account,
        /// The sender's ID of the client's session.
        session: u64,
    },
    /// Reattaches a client on the sender to the terminal of a job on the receiver.
    Attach {
        /// The job.
        job: u32,
        /// The sender's ID of the client's session.
        session: u64,
        /// The size of its terminal.
        size: WindowSize,
    },
    /// Signals the process group of a job's command; sent to the job's home.
    SignalMain {
        /// The job.
        job: u32,
        /// The signal.
        signal: i32,
    },
    /// Carries a client's input to the job's home; the data is in the blob.
    SessionInput {
        /// The receiver's ID of the session.
        session: u64,
        /// The message.
        input: RunInput,
    },
    /// Carries a job's output to the client's node; the data is in the blob.
    SessionOutput {
        /// The receiver's ID of the session.
        session: u64,
        /// The message.
        output: SessionOutput,
    },
    /// Reports that the client has disconnected.
    SessionClosed {
        /// The receiver's ID of the session.
        session: u64,
    },
    /// Asks which node runs a process.
    Where {
        /// The process.
        process: ProcessId,
    },
    /// Migrates a process that runs on the receiver.
    Migrate {
        /// The process.
        process: ProcessId,
        /// To which slot.
        to: u32,
        /// The UID on whose behalf it moves; 0 for root, a drain or a shutdown.
        requester: u32,
    },
    /// Supplies the command line of a process that is about to arrive.
    Command {
        /// The process.
        process: ProcessId,
        /// Its command line.
        command: String,
    },
    /// Asks whether a process that runs on the receiver can migrate.
    Explain {
        /// The process.
        process: ProcessId,
        /// The UID that would request the move.
        requester: u32,
    },
    /// Signals all of a job's processes on the receiver. The reply says whether there were any.
    Signal {
        /// The job.
        job: u32,
        /// The signal.
        signal: i32,
    },
    /// Marks a killed job without processes as ended.
    Killed {
        /// The job.
        job: u32,
    },
    /// Kills and cleans up what remains of an ended job on the receiver.
    Forget {
        /// The job.
        job: u32,
        /// The last run to clean up; later runs are not affected.
        restarts: u32,
    },
    /// Cordons or uncordons a node.
    Cordon {
        /// The node.
        slot: u32,
        /// The update.
        word: Word,
    },
    /// Reads the receiver's clocks.
    Clocks,
    /// Lists the PIDs from one node's range that a job uses on the receiver.
    Numbers {
        /// The job, and which run of it.
        instance: crate::host::cgroup::Instance,
        /// The node.
        slot: u32,
    },
    /// Counts the cluster state that remains on the receiver.
    Left,
    /// Removes the receiver's empty namespaces of other homes' jobs.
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
    /// Asks whether a job has processes on the receiver.
    HasProcesses {
        /// The job.
        job: u32,
    },
}

/// The reply to a [`PeerRequest`].
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(tag = "say", rename_all = "kebab-case")]
pub(crate) enum PeerReply {
    /// Done.
    Done,
    /// The request failed.
    Error(ApiError),
    /// To `Hello`.
    Hello(Box<Hello>),
    /// To `Info`.
    Info(Box<NodeInfo>),
    /// To `Clocks`.
    Clocks(crate::host::clock::Clocks),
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
        /// The affected processes.
        hurt: Vec<Hurt>,
    },
    /// To `DownFor`.
    DownFor {
        /// The duration; `None` if the node is up.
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
        /// The record, if the node has one.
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
        /// The node that runs the process.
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
        /// True if there is at least one.
        has: bool,
    },
}
