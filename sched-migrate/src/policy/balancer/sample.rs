//! The measurements that the driver supplies.

use netproto::time::Duration;

use crate::policy::speed::EQUAL;

/// A node, in a numbering that all nodes share.
pub type NodeId = u32;

/// A user. The scheduler of each node divides its CPUs equally among them.
pub type UserId = u32;

/// A process, identified in the same way on all nodes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ProcessId {
    /// Its job.
    pub job: u32,
    /// Its PID within the job.
    pub pid: u32,
}

/// The state of this node.
#[derive(Debug, Clone, Copy)]
pub struct NodeSample {
    /// Online CPUs.
    pub cpus: u32,
    /// Cumulative time that the CPUs were not idle, summed over all of them. Includes steal time.
    pub busy: Duration,
    /// Threads that run or wait for a CPU, in or outside of jobs, without the sampling thread.
    /// Fixed-point; either the current number or the mean since the previous sample.
    pub runnable: u64,
    /// Bytes of memory that new processes could use without causing swapping.
    pub available: u64,
    /// The configured speed of one CPU, on any scale that all nodes share.
    pub speed: u64,
    /// Whether processes of other homes may run here. If not, those that do are sent home.
    pub takes_guests: bool,
    /// Identifies the kernel build and instruction sets. Processes move only between equal values.
    pub compatibility: u64,
}

/// A process of a balanced job that runs on this node. Surrogates are not reported.
///
/// The counters are cumulative and cover all threads. They may also cover children that exited
/// without appearing in a sample, but no others. They may jump when the process arrives.
#[derive(Debug, Clone, Copy)]
pub struct ProcessSample {
    /// The process.
    pub id: ProcessId,
    /// The PID of its parent, which need not be in the sample.
    pub parent: u32,
    /// Equal for those children of its parent that run the same command.
    pub command: u64,
    /// Identifies its name together with its job's user and command line, so that a later job can
    /// use its measurements. `None` if that command says nothing about what the job runs.
    pub purpose: Option<u64>,
    /// The home of its job.
    pub home: NodeId,
    /// The user of its job.
    pub user: UserId,
    /// Whether it and its descendants must stay.
    pub pinned: bool,
    /// Whether its home's queue is about to fill any free CPU, so that it must not leave for one.
    pub is_queued: bool,
    /// The nodes whose CPU does not suit it, as one bit for each of the first 64.
    pub barred: u64,
    /// Whether one of its descendants runs on another node.
    pub has_remote_descendants: bool,
    /// The number of its threads.
    pub threads: u32,
    /// The most CPUs that it can use on any node. All confined processes share the lowest ones.
    pub cpus_max: u32,
    /// Time on a CPU.
    pub run_time: Duration,
    /// Time spent waiting for a CPU.
    pub run_delay: Duration,
    /// Reads and writes, plus their equivalent for the operations on sockets and locks.
    pub io_calls: u64,
    /// Messages with a file's descriptor. A guest returns to send one out of its tree.
    pub sent_files: u64,
    /// Time spent waiting for the replies to forwarded operations.
    pub home_wait: Duration,
    /// Time spent waiting for pages that were swapped to other nodes.
    pub swap_wait: Duration,
    /// Bytes in this node's memory.
    pub resident: u64,
    /// Bytes swapped to other nodes.
    pub swapped: u64,
    /// The node that holds most of the swapped bytes, and how many it holds.
    pub holder: Option<(NodeId, u64)>,
}

impl ProcessSample {
    /// Restricts a program that exec placement is responsible for. `home_speed` is the speed of its
    /// home in per cent of this node's.
    ///
    /// A placed program survives the loss of its node, which a moved one would not, so it stays.
    /// But it may leave for a faster home, or else the end of a build would wait for it.
    pub fn placed(self, home_speed: u16) -> Self {
        match 1_u64.checked_shl(self.home).filter(|_| home_speed > EQUAL) {
            Some(home) if self.barred & home == 0 => Self { barred: !home, ..self },
            _ => Self { pinned: true, ..self },
        }
    }
}
