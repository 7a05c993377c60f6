//! The protocol between `clusterctl` and `holond`.
//!
//! A connection to [`SOCKET_PATH`] carries [`frame`]s, each a JSON value with optional raw bytes.
//! The client sends one [`request::Request`], and the daemon returns one or more
//! [`request::Reply`]s. The types in [`rows`] are also the output of `-o json`, so fields may be
//! added but never changed or removed.
//!
//! ```text
//! clusterctl ── Request ──> holond
//!            <── Reply*  ──
//! ```

pub mod arg;
pub mod cpu_count;
pub mod error;
pub mod event;
pub mod files;
pub mod frame;
pub mod id;
pub mod inherit;
pub mod loan;
pub mod members;
pub mod options;
pub mod queue;
pub mod request;
pub mod rows;
pub mod service;
mod state;
mod sys;
pub mod tenancy;
pub mod text;
pub mod trace;
pub mod volume;
pub mod workspace;

pub use error::{ApiError, Case, Code};
pub use event::EventKind;
pub use id::ProcessId;
pub use state::{NodeState, ProcessState};

/// Where `holond` listens.
pub const SOCKET_PATH: &str = "/run/holon/holond.sock";

/// The version of the printed JSON; grows only when a field changes its meaning.
pub const API_VERSION: &str = "clusterctl/v1";

/// The exit status of a process that ended because its node failed (`docs/guide/failures.md`).
pub const EXIT_NODE_LOST: i32 = 245;
