//! States of processes and nodes. Their names appear in `-o json` output and must not change.

use serde::{Deserialize, Serialize};
use std::fmt;

/// The scheduling state of a process, as `clusterctl ps` reports it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ProcessState {
    /// Running or runnable.
    Running,
    /// In an interruptible sleep.
    Sleeping,
    /// Blocked until a disk or another node answers.
    Waiting,
    /// Stopped by a signal or by a tracer.
    Stopped,
    /// Exited, but not yet reaped by its parent.
    Zombie,
    /// Being migrated.
    Moving,
    /// Any other state.
    #[default]
    #[serde(other)]
    Unknown,
}

impl fmt::Display for ProcessState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

/// Whether a node is reachable from the node that reports it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum NodeState {
    /// Its module is connected and its daemon responds.
    Up,
    /// Its module is not connected.
    Down,
    /// Its module is connected, but its daemon does not respond.
    #[default]
    #[serde(other)]
    Unknown,
}

impl fmt::Display for NodeState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn states_keep_their_released_names() {
        use ProcessState::*;
        let states = [Running, Sleeping, Waiting, Stopped, Zombie, Moving, Unknown];
        let json = r#"["running","sleeping","waiting","stopped","zombie","moving","unknown"]"#;
        assert_eq!(serde_json::to_string(&states).expect("encodes"), json);
        let states = [NodeState::Up, NodeState::Down, NodeState::Unknown];
        assert_eq!(states.map(|state| state.to_string()), ["up", "down", "unknown"]);
    }
}
