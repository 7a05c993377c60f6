//! The arguments of `checkpoint` and `restore`.

use super::values::{cpu_percent, memory_bytes};
use clap::Args;
use holon_api::id::{job_name, JobRef};
use std::path::PathBuf;

/// The arguments of `checkpoint`.
#[derive(Args, Debug)]
pub struct CheckpointArgs {
    /// The job's number or name
    pub job: JobRef,
    /// Write the checkpoint to FILE, which is replaced only when the new one is complete
    #[arg(long, value_name = "FILE")]
    pub to: Option<PathBuf>,
    /// End the job at the moment of the checkpoint, once FILE is safely on disk
    #[arg(long, requires = "to")]
    pub stop: bool,
    /// Save the job despite connections that leave it; a restored job finds them reset
    #[arg(long)]
    pub reset_connections: bool,
}

/// The arguments of `restore`.
#[derive(Args, Debug)]
pub struct RestoreArgs {
    /// A file from `checkpoint --to`, or a job's number or name
    #[arg(value_name = "FILE|JOB")]
    pub source: PathBuf,
    /// Pass over a tandem job's last checkpoint if it may be unfinished; can undo released output
    #[arg(long)]
    pub previous: bool,
    /// The options that apply to a file.
    #[command(flatten)]
    pub options: Option<RestoreOptions>,
}

/// The options of `restore FILE`.
#[derive(Args, Clone, Debug, Default)]
pub struct RestoreOptions {
    /// Only check that FILE is intact and suits this node
    #[arg(long)]
    pub check: bool,
    /// Name the new job
    #[arg(long, value_parser = job_name)]
    pub name: Option<String>,
    /// Limit the new job's memory on each node (for example 512M or 4G)
    #[arg(long, value_name = "SIZE", value_parser = memory_bytes)]
    pub memory: Option<u64>,
    /// Limit the new job's CPU time on each node to that of N CPUs
    #[arg(long, value_name = "N", value_parser = cpu_percent)]
    pub cpus: Option<u32>,
    /// Run it as this user instead of the owner of FILE (root only)
    #[arg(long, value_name = "USER")]
    pub uid: Option<String>,
}
