//! The processes that a job has lost to a failure of the cluster.

use crate::id::ProcessId;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// How a process was lost.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum LossCause {
    /// It has accessed a page that the node had, or that did not arrive in time.
    Memory,
    /// A forced drain of the node has ended it.
    Drain,
    /// The node has failed, which was running it or had its surrogate.
    #[default]
    #[serde(other)]
    Node,
}

/// A lost process. Its descendants on the same node were lost with it, and are not listed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LostProcess {
    /// The process, unless a node with an older release has reported the loss.
    pub process: Option<ProcessId>,
    /// The node that it was lost with, if that is known.
    pub node: Option<String>,
    /// How it was lost.
    pub cause: LossCause,
}

/// What the current run of a job has lost.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LossRow {
    /// The latest losses.
    pub processes: Vec<LostProcess>,
    /// How many earlier ones are left out.
    pub omitted: u32,
}

impl LossRow {
    /// Whether nothing was lost.
    pub fn is_empty(&self) -> bool {
        self.processes.is_empty()
    }

    /// One phrase for each node and cause, such as "lost process 7.12 when node3 failed".
    pub fn describe(&self) -> Vec<String> {
        let mut groups = BTreeMap::<_, Vec<String>>::new();
        for it in &self.processes {
            let ids = groups.entry((it.node.as_deref(), it.cause)).or_default();
            ids.extend(it.process.map(|id| id.to_string()));
        }
        let phrase = |((node, cause), ids): ((Option<&str>, LossCause), Vec<String>)| {
            let who = match ids.as_slice() {
                [] => "a process".into(),
                [id] => format!("process {id}"),
                _ => format!("processes {}", ids.join(", ")),
            };
            let node = node.unwrap_or("another node");
            match cause {
                LossCause::Node => format!("lost {who} when {node} failed"),
                LossCause::Memory => format!("lost memory of {who} that was on {node}"),
                LossCause::Drain => format!("lost {who} when {node} was drained with --force"),
            }
        };
        let earlier = (self.omitted != 0).then(|| format!("lost {} more before", self.omitted));
        groups.into_iter().map(phrase).chain(earlier).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn losses_are_grouped_by_node_and_cause() {
        let lost = |pid, node: &str, cause| LostProcess {
            process: Some(ProcessId { job: 7, pid }),
            node: Some(node.into()),
            cause,
        };
        let processes = vec![
            lost(12, "node3", LossCause::Node),
            lost(9, "node2", LossCause::Memory),
            lost(13, "node3", LossCause::Node),
            serde_json::from_str(r#"{"cause": "of-a-later-release"}"#).expect("decoded"),
        ];
        let expected = [
            "lost a process when another node failed",
            "lost memory of process 7.9 that was on node2",
            "lost processes 7.12, 7.13 when node3 failed",
            "lost 2 more before",
        ];
        assert_eq!(LossRow { processes, omitted: 2 }.describe(), expected);
    }
}
