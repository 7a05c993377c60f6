//! The arguments of `lend`.

use super::values::{cpu_percent, memory_bytes};
use clap::Args;

/// The arguments of `lend`.
#[derive(Args, Debug)]
pub struct LendArgs {
    /// The account whose jobs run here, as ssh names it (for example render@lab)
    #[arg(long, value_name = "DEST")]
    pub to: String,
    /// Lend the time of N CPUs, and run one job for each (default: half of the CPUs)
    #[arg(long, value_name = "N", value_parser = cpu_percent)]
    pub cpus: Option<u32>,
    /// Lend this much memory to all jobs together (default: half of the memory)
    #[arg(long, value_name = "SIZE", value_parser = memory_bytes)]
    pub memory: Option<u64>,
    /// Reserve this much for their files (default: a quarter of the free space, at most 10G)
    #[arg(long, value_name = "SIZE", value_parser = memory_bytes)]
    pub disk: Option<u64>,
    /// Take a job even if packages of its home are missing or differ, which may change its results
    #[arg(long)]
    pub any_software: bool,
    /// Keep up to SIZE of the account's encrypted checkpoints; without another limit, run no jobs
    #[arg(long, value_name = "SIZE", value_parser = memory_bytes)]
    pub store: Option<u64>,
}
