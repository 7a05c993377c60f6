//! The types of the public interface.

use crate::format::Position;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

/// A set of nodes.
pub type Slots = BTreeSet<u32>;

/// The state that the entries change. Its methods must not block or call the log.
pub trait Machine: Send + Sync {
    /// Applies a committed entry, and returns the answer for its proposer. An error means that the
    /// entry is unreadable, and stops this node's log there.
    fn apply(&self, index: u64, entry: &str) -> Result<String, String>;
    /// Encodes the whole state.
    fn snapshot(&self) -> String;
    /// Replaces the state with a snapshot, or with the empty state.
    fn restore(&self, snapshot: Option<&str>) -> Result<(), String>;
    /// The [`Status`] may have changed.
    fn changed(&self) {}
}

/// The connections to the other nodes.
pub trait Network: Send + Sync {
    /// Whether another node is connected.
    fn is_up(&self, slot: u32) -> bool;
    /// Passes a message, at most once, to that node's [`crate::Log::handle`], and returns the
    /// reply. The timeout has not been scaled.
    fn call(&self, slot: u32, message: &[u8], timeout: Duration) -> Option<String>;
}

/// The settings of a node.
#[derive(Clone, Debug)]
pub struct Options {
    /// The directory of the log, which is created if necessary.
    pub dir: PathBuf,
    /// This node.
    pub slot: u32,
    /// The real length of one second of a timeout.
    pub second: Duration,
}

/// A slot and a random number, so that a node that has lost its log is a different member.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct NodeId(pub u64);

impl NodeId {
    pub(crate) const SLOTS: u64 = 256;

    pub(crate) fn random(slot: u32) -> Self {
        Self(random() / Self::SLOTS * Self::SLOTS + u64::from(slot))
    }

    /// The node's slot.
    pub fn slot(self) -> u32 {
        (self.0 % Self::SLOTS) as u32
    }
}

impl From<u64> for NodeId {
    fn from(id: u64) -> Self {
        Self(id)
    }
}

impl std::fmt::Display for NodeId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "slot {} ({:x})", self.slot(), self.0 / Self::SLOTS)
    }
}

/// A number that depends on the kernel's randomness and on the time, so that it also differs among
/// clones of a virtual machine.
pub(crate) fn random() -> u64 {
    use std::hash::{BuildHasher, RandomState};
    RandomState::new().hash_one(std::time::SystemTime::now())
}

/// Only nodes whose logs have the same name exchange entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogName {
    /// A hash of the first members, which identifies the cluster.
    pub origin: u64,
    /// Grows with each forced membership.
    pub generation: u64,
}

/// What a node says about itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    /// Its ID.
    pub id: NodeId,
    /// `None` if it is blank.
    pub log: Option<LogName>,
    /// The members that it knows of.
    pub members: Slots,
    pub(crate) last: Option<Position>,
}

/// This node's view of the log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Status {
    /// This node.
    pub id: NodeId,
    /// `None` if this node is blank.
    pub log: Option<LogName>,
    /// The leader, unless it was found unreachable or without a quorum.
    pub leader: Option<u32>,
    /// Every set of voters that may be in force, the latest last.
    pub voters: Vec<Slots>,
    /// The voters and learners.
    pub members: Slots,
    /// Their IDs. A slot has two while a node that has lost its log is being replaced.
    pub ids: BTreeSet<NodeId>,
    /// The index of the last entry that was applied here.
    pub applied: u64,
    /// Why this node takes no part at the moment.
    pub problem: Option<String>,
}

/// Why an operation has failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// Nothing was added to the log.
    #[error("there is no quorum")]
    NoQuorum,
    /// The change may take effect, even much later.
    #[error("the change was not confirmed in time, but may still take effect")]
    Unknown,
    /// Nothing was added to the log, for this reason.
    #[error("{0}")]
    Failed(String),
}

impl From<std::io::Error> for Error {
    fn from(error: std::io::Error) -> Self {
        Self::Failed(error.to_string())
    }
}
