//! The options of `clusterctl run`.

use super::service::ServiceArgs;
use super::values::{cpu_percent, memory_bytes, period_ms, sample_ms, variable_or_name};
use super::TRACE_INTERVAL;
use clap::{ArgAction, Args, ValueEnum};
use holon_api::id::job_name;
use holon_api::request::Restart;
use std::ffi::OsString;
use std::path::PathBuf;

/// The arguments of `run`.
#[derive(Args, Clone, Debug, Default)]
pub struct RunArgs {
    /// Name the job, so that the `job` commands accept NAME in place of its number
    #[arg(long, value_parser = job_name)]
    pub name: Option<String>,
    /// Limit the job's memory on each node (for example 512M or 4G)
    #[arg(long, value_name = "SIZE", value_parser = memory_bytes)]
    pub memory: Option<u64>,
    /// Limit the job's CPU time on each node to that of N CPUs (for example 2 or 0.5)
    #[arg(long, value_name = "N", value_parser = cpu_percent)]
    pub cpus: Option<u32>,
    /// Let the job's home move, so that a drain can take the whole job off its node
    ///
    /// The job carries its working directory. It also sees the NFS mounts of its home, /usr, /opt
    /// and /etc read-only, and a private /tmp, /var/tmp and /dev/shm, but not the rest of the disk.
    #[arg(long, requires = "detach")]
    pub portable: bool,
    /// Take DIR along too when the job moves or is saved; implies --portable, and may be repeated
    #[arg(long, value_name = "DIR", requires = "detach")]
    pub carry: Vec<PathBuf>,
    /// Save the job at this interval (for example 5m), so that it survives the loss of any one node
    ///
    /// The job continues from its last checkpoint, with its files as they were then. This implies
    /// --portable, and needs three nodes.
    #[arg(long, value_name = "TIME", value_parser = period_ms, requires = "detach")]
    #[arg(conflicts_with_all = ["balance", "restart"])]
    #[arg(default_value_if("tandem", "true", "1s"))]
    #[arg(default_value_if("hold_output", "true", "10s"))]
    pub checkpoint_every: Option<u64>,
    /// Let `job logs` show output only once a checkpoint has it, so that a crash repeats nothing
    ///
    /// The default of --checkpoint-every is then 10s.
    #[arg(long, requires = "detach", conflicts_with_all = ["balance", "restart", "tty"])]
    pub hold_output: bool,
    /// Save the job continuously, so that its connections survive the loss of its node
    ///
    /// Its output and the packets from its --addr wait until another node has the state that
    /// produced them. This needs three nodes.
    #[arg(long, requires = "detach", conflicts_with_all = ["balance", "restart", "tty"])]
    pub tandem: bool,
    /// Let the job run on a machine that lends itself to your account with `clusterctl lend`
    ///
    /// A lender can read and falsify the job and the files that it carries. The job has no network
    /// and no NFS, even in the cluster. This implies --checkpoint-every, by default 1m.
    #[arg(long, requires = "detach", conflicts_with_all = ["balance", "restart"])]
    pub may_leave: bool,
    /// Give the job its own IP address, which moves with its connections (for example 192.0.2.7/24)
    ///
    /// The job gets a network namespace with this address on the node's network. It is not
    /// balanced, and moves only as a whole. May be given several times, for IPv4 and IPv6.
    #[arg(long = "addr", value_name = "ADDRESS/PREFIX", conflicts_with = "balance")]
    pub addresses: Vec<ipnet::IpNet>,
    /// Use NODE as the job's home instead of this node
    #[arg(long, value_name = "NODE")]
    pub on: Option<String>,
    /// When to start the job again [default: never, or always with --file]
    #[arg(long, value_enum)]
    pub restart: Option<RestartArg>,
    /// Let the job's processes move to other nodes by themselves when their node is overloaded
    ///
    /// The default is set by the key "jobs" under [balance] in nodes.toml.
    #[arg(long, overrides_with = "no_balance")]
    pub balance: bool,
    /// Move the job's processes only on request
    #[arg(long, overrides_with = "balance")]
    pub no_balance: bool,
    /// Let nproc, Python, cargo and similar tools count the CPUs of one node, not of the cluster
    ///
    /// --cpus, --memory and --no-balance imply this. The default is set by the key
    /// "cpu_count_factor" under [balance] in nodes.toml.
    #[arg(long)]
    pub node_cpus: bool,
    /// Let checkpoints and drains take the job despite connections that leave it
    ///
    /// After a restore or a move of its home, the job finds these connections reset, as after a
    /// network failure. Connections between its own processes are always kept.
    #[arg(long)]
    pub reset_connections: bool,
    /// Run as this user, given by name or UID (root only)
    #[arg(long, value_name = "USER")]
    pub uid: Option<String>,
    /// Print the job number and return; output goes to /var/log/holon/job-N.out on the home node
    ///
    /// The log is limited to 16 MiB, or less if the user runs more than 16 jobs. Beyond that, older
    /// output is discarded.
    #[arg(short, long)]
    pub detach: bool,
    /// Start in DIR instead of the current directory
    #[arg(long, value_name = "DIR")]
    pub cwd: Option<PathBuf>,
    /// Further variables.
    #[command(flatten)]
    pub env: EnvArgs,
    /// Give the job a terminal even if stdin, stdout or stderr is not one
    ///
    /// With --detach, `clusterctl job attach` connects to that terminal.
    #[arg(short, long, action = ArgAction::SetTrue)]
    pub tty: bool,
    /// Write a timeline of the job to FILE from its start, as `clusterctl job trace` does
    #[arg(long, value_name = "FILE", conflicts_with = "detach")]
    pub trace: Option<PathBuf>,
    /// The time between the samples of --trace, from 2ms to 10s
    #[arg(long, value_name = "TIME", default_value = TRACE_INTERVAL, value_parser = sample_ms)]
    #[arg(requires = "trace")]
    pub trace_interval: u64,
    /// The options of a service.
    #[command(flatten)]
    pub service: ServiceArgs,
    /// The command and its arguments
    #[arg(required_unless_present = "file", trailing_var_arg = true, value_name = "CMD")]
    pub command: Vec<OsString>,
}

/// The options that set variables.
#[derive(Args, Clone, Debug, Default)]
pub struct EnvArgs {
    /// Set a variable; NAME alone takes its value from your environment; may be repeated
    ///
    /// Every user of this machine can read a command line, so give a secret only by its name. A
    /// service does not inherit your environment, and a job with --via inherits little of it.
    #[arg(long = "env", value_name = "NAME[=VALUE]", value_parser = variable_or_name)]
    pub variables: Vec<String>,
    /// Set the variables in FILE, which has lines of NAME=VALUE; - is stdin; may be repeated
    #[arg(long = "env-file", value_name = "FILE")]
    pub env_files: Vec<PathBuf>,
}

/// The restart policies.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum RestartArg {
    /// Do not restart the job
    #[default]
    Never,
    /// After a node failure, run the command again from the start on a surviving node
    Exec,
    /// Make it a service, which is also restarted if its command or its health check fails
    OnFailure,
    /// The same, and even if its command exits with status 0
    Always,
}

impl From<RestartArg> for Restart {
    fn from(arg: RestartArg) -> Self {
        match arg {
            RestartArg::Never => Self::Never,
            RestartArg::Exec | RestartArg::OnFailure | RestartArg::Always => Self::Exec,
        }
    }
}
