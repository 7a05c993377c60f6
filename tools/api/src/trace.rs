//! The records of a job trace, as the nodes send them to `clusterctl`.
//!
//! Times are microseconds since the start of the trace, by the clock of the client's node. Thread
//! and process IDs are those inside the job.

use crate::rows::EventRow;
use serde::{Deserialize, Serialize};
use std::ops::RangeInclusive;

/// The permitted times between two samples, in milliseconds.
pub const INTERVAL_MS: RangeInclusive<u64> = 2..=10_000;

/// What to record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TraceSpec {
    /// The job. Without one, the trace waits for a job that is started with the trace's ID.
    pub job: Option<u32>,
    /// The time between two samples.
    pub interval_ms: u64,
    /// The recording ends after this time at the latest.
    pub duration_ms: Option<u64>,
}

macro_rules! activities {
    ($($activity:ident $name:literal)*) => {
        /// What a thread is doing or waiting for.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
        pub enum Activity {
            $(#[doc = $name] $activity,)*
        }

        impl Activity {
            /// Its name in the timeline and the summary.
            pub const fn name(self) -> &'static str {
                match self { $(Self::$activity => $name,)* }
            }
        }
    };
}

activities! {
    Running "running"
    Cpu "waiting for a CPU"
    FileLookup "home files: lookup"
    FileAttributes "home files: attributes"
    FileOpen "home files: open"
    FileRead "home files: read"
    FileWrite "home files: write"
    FileClose "home files: close"
    FileList "home files: list"
    FileName "home files: change name"
    FileOther "home files: other"
    Recall "lease recall"
    RemoteFile "remote pipe or terminal"
    Pipe "pipe"
    Disk "disk"
    Page "page fetch"
    Move "being placed or moved"
    Child "child"
    Poll "poll"
    Lock "lock"
    Timer "timer"
    Stopped "stopped"
    Other "other wait"
    Unsampled "wait between samples"
    Elsewhere "on another node"
}

/// A time during which a thread had one activity.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Slice {
    /// The thread.
    pub tid: u32,
    /// What it did.
    pub activity: Activity,
    /// The start.
    pub start_us: u64,
    /// The end.
    pub end_us: u64,
}

/// The program that a thread runs from now on.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Program {
    /// The thread.
    pub tid: u32,
    /// Its process.
    pub pid: u32,
    /// The thread's name.
    pub name: String,
    /// The command line; empty if it is not known.
    pub command: String,
    /// Since when.
    pub at_us: u64,
}

/// One observation. Those of one thread are in time order.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Record {
    /// A thread has appeared, or has executed another program.
    Program(Program),
    /// What a thread did.
    Slice(Slice),
    /// The thread with this ID has exited or left the node.
    Gone(u32),
    /// An event about the job, with the time of the sample that followed it.
    Event(u64, Box<EventRow>),
}

/// A node's counters since the start of the trace.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Totals {
    /// The number of samples.
    pub samples: u64,
    /// The records that did not fit into the node's buffer.
    pub dropped_records: u64,
    /// The largest number of threads that one sample left out, because there were too many.
    pub skipped_threads: u64,
    /// The CPU time of the job's cgroup, which includes processes that no sample saw.
    pub job_cpu_us: u64,
    /// The CPU time that sampling took.
    pub sampler_cpu_us: u64,
}

/// What a node has recorded since its last batch.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Batch {
    /// The observations.
    pub records: Vec<Record>,
    /// The counters.
    pub totals: Totals,
}
