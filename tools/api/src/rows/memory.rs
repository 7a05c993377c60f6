//! Records about remote memory, and about the effect of a node failure.

use super::JobRow;
use crate::id::ProcessId;
use serde::{Deserialize, Serialize};

/// The remote memory statistics of one node, as a holder and as an owner.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct MemoryRow {
    /// The node.
    pub node: String,
    /// What it would hold at most.
    pub lend_max_bytes: u64,
    /// What is set aside for the pages of other nodes.
    pub frames_bytes: u64,
    /// What others were promised.
    pub promised_bytes: u64,
    /// What is here of others.
    pub held_bytes: u64,
    /// Whether it is short of memory and asks the owners to take their pages back.
    pub short: bool,
    /// Whether the pages that it holds are to leave.
    pub leaving: bool,
    /// What its processes have on other nodes, swapped out.
    pub swapped_bytes: u64,
    /// Of that, what has fewer copies than wanted, or lies where it should not.
    pub to_repair_bytes: u64,
    /// Since its module was loaded: pages that went.
    pub evicted_pages: u64,
    /// Pages that came back.
    pub fetched_pages: u64,
    /// Of these, pages that came before anybody touched them.
    pub ahead_pages: u64,
    /// Pages that no holder has any more.
    pub lost_pages: u64,
    /// Copies that were made again.
    pub repaired_pages: u64,
    /// Answers whose content was wrong.
    pub misread_pages: u64,
    /// Faults that waited for a page of another node.
    pub faults: u64,
    /// The same per second, lately.
    pub faults_per_second: f64,
    /// Pages that went, per second, lately.
    pub evicted_per_second: f64,
    /// Pages that came back, per second, lately.
    pub fetched_per_second: f64,
    /// How long these took: the median.
    pub fault_median_us: f64,
    /// 99 % of them at most.
    pub fault_p99_us: f64,
    /// 99.9 % of them at most.
    pub fault_p999_us: f64,
    /// The longest.
    pub fault_max_us: f64,
    /// How many took how long.
    pub fault_latencies: Vec<Latencies>,
    /// With whom memory is shared.
    pub peers: Vec<MemoryPeer>,
}

/// A histogram bucket: the faults that took less than the bound, but at least half of it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Latencies {
    /// The bound.
    pub below_ns: u64,
    /// How many.
    pub count: u64,
}

/// The memory that a node holds for one peer, and that this holds for it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct MemoryPeer {
    /// The other.
    pub node: String,
    /// As a holder: `up`, `silent` (what it has stays counted), `given-up` (heard or not), `dead`.
    pub state: String,
    /// What the other was promised here.
    pub promised_bytes: u64,
    /// What the other has here.
    pub held_bytes: u64,
    /// What the other would hold at most.
    pub limit_bytes: u64,
    /// What it holds, or what is on its way.
    pub used_bytes: u64,
    /// What it could hold besides.
    pub spare_bytes: u64,
}

/// The processes and jobs that the failure of a node would affect.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "snake_case")]
pub struct Impact {
    /// Always [`crate::API_VERSION`].
    #[serde(rename = "apiVersion")]
    pub api_version: String,
    /// Always `Blast`.
    pub kind: String,
    /// The node.
    pub node: String,
    /// Processes that would be hurt, and why.
    pub processes: Vec<Hurt>,
    /// Jobs whose home it is.
    pub homes: Vec<JobRow>,
    /// Nodes that did not answer: what they have there is not shown.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub missing: Vec<String>,
}

/// A process that the failure of a node would affect.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
pub struct Hurt {
    /// The process; absent if it belongs to no job.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub process: Option<ProcessId>,
    /// Where it runs.
    pub node: String,
    /// Its number there, if it is of no job.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node_pid: Option<u32>,
    /// Its command.
    pub command: String,
    /// `memory`: it has pages that are nowhere else. `body`: it runs there. `surrogate`: its origin
    /// is there.
    pub why: String,
    /// With `memory`: how much.
    pub bytes: u64,
}
