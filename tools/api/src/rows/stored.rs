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

/// Why a job with periodic checkpoints has got none since its last one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CheckpointFailure {
    /// When the first of the attempts failed, RFC 3339.
    pub since: String,
    /// How long ago that was, in milliseconds.
    pub age_ms: u64,
    /// The cause of the latest failure. It can name files, so only the job's user and root get it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}
