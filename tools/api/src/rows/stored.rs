//! The checkpoints that the cluster stores.

use serde::{Deserialize, Serialize};

/// The last checkpoint that the cluster has stored of a job.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct StoredCheckpoint {
    /// Counts the job's checkpoints from 1.
    pub number: u64,
    /// When it was begun, RFC 3339.
    pub taken: String,
    /// How long ago that was, in milliseconds.
    pub age_ms: u64,
    /// For how long the job was paused, in microseconds.
    pub pause_us: u64,
    /// The time until it was on the disk of the job's home, in microseconds.
    pub total_us: u64,
    /// What it has added to the previous checkpoint.
    pub new_bytes: u64,
    /// Its whole size.
    pub total_bytes: u64,
    /// The nodes that have a copy.
    pub nodes: Vec<String>,
}
