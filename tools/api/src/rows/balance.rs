//! The records of `clusterctl balance`.

use serde::{Deserialize, Serialize};

/// One node, as its load balancer sees it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct BalanceRow {
    /// Its name.
    pub node: String,
    /// Its online CPUs.
    pub cpus: u32,
    /// The mean number of threads that run or wait for a CPU, including those on their way here.
    pub demand: f64,
    /// The mean number of threads that wait for pages swapped to other nodes.
    pub memory_wait: f64,
    /// Processes of balanced jobs with another home that run here.
    pub guests: u32,
    /// Whether balancing is paused, or the node is cordoned.
    pub paused: bool,
    /// Why it takes no guests: `never`, `owner-active` or `owner-unknown`. Absent if it takes them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub refusal: Option<String>,
    /// The same in words.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub refusal_text: Option<String>,
    /// How long it expects the move of a small process to take, in milliseconds.
    pub move_cost_ms: u64,
    /// Its latest decision on each busy process.
    pub decisions: Vec<DecisionRow>,
}

/// Why the balancer moves a process, or leaves it where it is.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct DecisionRow {
    /// The process.
    pub process: crate::ProcessId,
    /// Whether it is being moved.
    pub moves: bool,
    /// A stable name for the cause of the move, or for the reason to stay.
    pub name: String,
    /// The same in a sentence, with the figures.
    pub text: String,
    /// The node that it was compared with. Absent for the best case, an idle node.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub peer: Option<String>,
    /// Seconds of wall time per second of its work on this node.
    pub slowdown_here: f64,
    /// The same on the other node.
    pub slowdown_there: f64,
    /// Its CPU time since it started or last had to return home, in milliseconds.
    pub age_ms: u64,
    /// The expected duration of the move, in milliseconds.
    pub cost_ms: u64,
}

impl DecisionRow {
    /// Its name in text output, where `waiting` is the state of a blocked process.
    pub fn label(&self) -> &str {
        match self.name.as_str() {
            "waiting" => "pending",
            name => name,
        }
    }
}
