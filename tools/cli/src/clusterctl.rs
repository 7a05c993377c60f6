//! The command line of `clusterctl`.

mod checkpoint;
pub mod files;
mod help;
mod job;
pub mod key;
mod lend;
pub mod members;
mod run;
mod service;
pub mod store;
pub mod values;
pub mod volume;

use clap::builder::NonEmptyStringValueParser;
use clap::{ArgGroup, Args as ClapArgs, CommandFactory, Parser, Subcommand, ValueEnum};
use holon_api::id::{JobOrProcess, JobRef, ProcessRef};
use holon_api::{Code, EXIT_NODE_LOST};
use std::num::NonZeroU64;
use std::path::PathBuf;
use std::time::Duration;
use values::{duration_ms, interval};

pub use checkpoint::{CheckpointArgs, RestoreArgs, RestoreOptions};
pub use help::parse;
pub use job::{ExecArgs, JobCommand, JobFilter, TraceArgs};
pub use lend::LendArgs;
pub use run::{EnvArgs, RestartArg, RunArgs};
pub use service::{ApplyArgs, ServiceArgs, ServiceCommand, TargetArgs};

/// The environment variable with which a shell asks `clusterctl` to complete a command line.
pub const COMPLETE_VARIABLE: &str = "HOLON_COMPLETE";

/// The default time between the samples of a trace.
const TRACE_INTERVAL: &str = "50ms";

/// Each exit status and what it means.
pub fn exit_codes() -> Vec<(String, String)> {
    let row = |status: &dyn ToString, text: &str| (status.to_string(), text.to_owned());
    let mut rows = vec![row(&0, "success")];
    rows.extend(Code::ALL.iter().map(|code| row(&code.status(), code.text())));
    rows.push(row(&EXIT_NODE_LOST, "run: the command, or another process of its job, was lost"));
    rows.push(row(&"else", "run: the command's exit status, or 128+n if signal n killed it"));
    rows
}

fn exit_help() -> String {
    let line = |(status, text): &(String, String)| format!("\n  {status:>4}  {text}");
    "Exit status:".to_owned() + &exit_codes().iter().map(line).collect::<String>()
}

/// Run, move and monitor processes on a Holon cluster
///
/// clusterctl talks to the holond on the same machine, which forwards requests to the other nodes.
/// Root and members of the group holon may use it.
///
/// A job is identified by its number or its name. A process is identified as JOB.PID, for example
/// 3.17 or sim.17. Each job has its own PID namespace, so that PID is not valid outside the job.
#[derive(Parser, Debug)]
#[command(name = "clusterctl", version, after_help = exit_help(), disable_help_subcommand = true)]
pub struct Args {
    /// Output format
    #[arg(short, long, value_enum, default_value_t = Format::Table, global = true)]
    pub output: Format,
    /// Use the cluster at this ssh destination (for example anna@lab)
    ///
    /// `run` then sends the working directory there, and brings the changed files back.
    #[arg(long, value_name = "DEST", global = true)]
    pub via: Option<String>,
    /// Path of holond's socket
    #[arg(long, default_value = holon_api::SOCKET_PATH, global = true, hide = true)]
    pub socket: PathBuf,
    /// What to do.
    #[command(subcommand)]
    pub command: Command,
}

/// The output formats.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Format {
    /// Human-readable text; on a terminal, tables are cut to fit its width
    Table,
    /// One JSON object, or one per line with --watch
    Json,
}

/// The commands of `clusterctl`.
#[derive(Subcommand, Debug)]
pub enum Command {
    /// Run a command as a cluster job
    ///
    /// A job consists of the command and every process that it starts. The job's home is this node,
    /// unless --on names another; its processes see the home's files wherever they run.
    ///
    /// Without --detach, clusterctl forwards input, output and signals, and exits with the
    /// command's exit status.
    ///
    /// To keep a server running, use `clusterctl service apply`.
    #[command(mut_args = run::hide_if_for_services)]
    Run(Box<RunArgs>),
    /// Start your shell as a balanced job, so that all commands in it can use the cluster
    ///
    /// The shell is $SHELL. It stays on this node, and its busy commands move to other nodes when
    /// this one is overloaded.
    Shell {
        /// Use NODE as the job's home instead of this node
        #[arg(long, value_name = "NODE")]
        on: Option<String>,
    },
    /// Show the state of the cluster and any problems
    ///
    /// The exit status is 0 if all nodes are up and there are no problems. It is 11 if there are
    /// problems, which are listed on lines that start with "!". Any other status means that the
    /// state could not be determined.
    Status {
        /// Try the cluster out, and print the results with the versions of each node (root only)
        ///
        /// A small process that checks itself is started on each node, swapped to other nodes,
        /// saved, restored, and moved between each pair of nodes or, with more than 8, around a
        /// ring in both directions. Links are tried with large ICMP echoes. The checks end after 5
        /// minutes at the latest, and the exit status is 11 if one has failed.
        ///
        /// Other jobs keep running, and their nodes do not swap. Nodes that are down, cordoned or
        /// take no guests are skipped.
        #[arg(long)]
        test: bool,
    },
    /// Run a process of `status --test`
    #[command(hide = true)]
    TestProcess(TestProcessArgs),
    /// List the processes of all jobs
    Ps {
        /// Keep running, and print the list again when it changes
        #[arg(short, long)]
        watch: bool,
        /// Which processes to list.
        #[command(flatten)]
        filter: ProcessFilter,
    },
    /// Show nodes, processes and the latest moves, and keep them up to date
    ///
    /// Keys: q quits; the arrow keys, PgUp, PgDn, Home and End scroll; P, M, T, N and O sort by CPU
    /// use, memory, CPU time, ID and node; R reverses the order.
    ///
    /// With -n or -o json, or if stdout is not a terminal, a report is printed after each interval.
    Top(TopArgs),
    /// Move a running process and its descendants, or a whole job, to another node
    ///
    /// In a balanced job this also pins the process, so that the load balancer leaves it there.
    Migrate {
        /// A job, such as 3 or sim, or a process, such as 3.17 or sim.17
        #[arg(value_name = "JOB[.PID]")]
        process: JobOrProcess,
        /// The target node, or "home" for the job's home node
        #[arg(long, value_name = "NODE")]
        to: String,
    },
    /// Save a job's processes and files, in the cluster or to a file
    ///
    /// The job pauses briefly and then continues. Without --to, the cluster keeps the checkpoint
    /// for `clusterctl restore JOB`, in place of the previous one.
    Checkpoint(CheckpointArgs),
    /// Start a job from a checkpoint file, or roll a job back to its last checkpoint
    ///
    /// A file becomes a new detached job on this node, whose number is printed. It is a program
    /// that runs with your rights, so restore only files that you trust.
    ///
    /// A job keeps its number, and its files and its log are rolled back with it.
    Restore(RestoreArgs),
    /// Run the jobs of an account in another cluster on this machine, until interrupted
    ///
    /// Only jobs that were started with --may-leave come here. They run as a temporary user,
    /// without this machine's files or network. Ctrl-C hands them back. Only root can run jobs.
    Lend(LendArgs),
    /// Keep encrypted checkpoints on another cluster or at a lender
    #[command(subcommand)]
    Store(store::StoreCommand),
    /// Show the load of each node, and why each busy process moves or stays
    Balance {
        /// Pause or resume instead.
        #[command(subcommand)]
        command: Option<BalanceCommand>,
    },
    /// Keep the load balancer from moving a process and its descendants
    ///
    /// The pin ends when the process exits, or when it leaves the node because of a drain. A
    /// process that a system call has taken home goes back after a while.
    Pin {
        /// The process, such as 3.17 or sim.17
        #[arg(value_name = "JOB.PID")]
        process: ProcessRef,
    },
    /// Let the load balancer move a pinned process again
    Unpin {
        /// The process, such as 3.17 or sim.17
        #[arg(value_name = "JOB.PID")]
        process: ProcessRef,
    },
    /// Cordon a node and move its processes and jobs to other nodes
    ///
    /// The node itself carries out the drain, which continues if clusterctl is interrupted. Running
    /// the command again joins a drain in progress, or resumes one that has ended.
    ///
    /// The last line of the output says whether the node is safe to power off. If it is not, the
    /// exit status is 4, and each job and process that could not move is listed with the reason.
    Drain(DrainArgs),
    /// Keep new jobs and processes off a node, without moving those that are there
    Cordon {
        /// The node
        node: String,
        /// The reason, shown in the node list
        #[arg(long, default_value = "cordon")]
        reason: String,
    },
    /// Let a cordoned node accept work again, and cancel its drain
    ///
    /// `undrain` is another name for this command.
    #[command(alias = "undrain")]
    Uncordon {
        /// The node
        node: String,
    },
    /// Show whether a process can move, and what prevents it
    Explain {
        /// The process, such as 3.17 or sim.17
        #[arg(value_name = "JOB.PID")]
        process: ProcessRef,
    },
    /// Show the event log of all nodes
    Events {
        /// Keep running, and print new events as they occur
        #[arg(short, long)]
        watch: bool,
    },
    /// List and remove nodes
    #[command(subcommand)]
    Node(NodeCommand),
    /// Inspect remote memory
    #[command(subcommand)]
    Mem(MemCommand),
    /// Show which processes and jobs the failure of a node would affect
    Blast {
        /// The node
        node: String,
    },
    /// List, inspect and control jobs
    #[command(subcommand)]
    Job(JobCommand),
    /// List, recover and free the files that Holon keeps for you
    ///
    /// These are the previous versions of files that a write-back, a rollback or --via has replaced
    /// or removed, the results of jobs that were not written back, and the workspaces of --via.
    #[command(subcommand)]
    Files(files::FilesCommand),
    /// Create, change, stop and start services, which the cluster keeps running
    #[command(subcommand)]
    Service(ServiceCommand),
    /// Manage the volumes of services
    #[command(subcommand)]
    Volume(volume::VolumeCommand),
    /// Manage the ssh keys with which other machines borrow, lend or store
    Key(key::KeyArgs),
    /// Serve a client outside the cluster on stdin and stdout; sshd runs this
    #[command(hide = true)]
    Serve(key::Grant),
    /// The commands that form a cluster.
    #[command(flatten)]
    Members(members::MembersCommand),
    /// Show the versions of clusterctl, holond and the kernel module
    Version,
}

/// The arguments of `test-process`. `status --test` also passes them to other nodes' releases.
#[derive(ClapArgs, Debug)]
pub struct TestProcessArgs {
    /// The factor for its time limits
    #[arg(long, value_name = "N", default_value_t = 1)]
    pub timescale: u32,
    /// Wait for SIGUSR1 instead of input
    #[arg(long)]
    pub detached: bool,
    /// When the input ends, kill root's jobs whose names start with PREFIX, and delete their logs
    #[arg(long, value_name = "PREFIX", value_parser = NonEmptyStringValueParser::new())]
    pub clean_up: Option<String>,
}

/// The filters of `ps`.
#[derive(ClapArgs, Debug, Default)]
pub struct ProcessFilter {
    /// List only the processes of this job
    #[arg(short, long)]
    pub job: Option<JobRef>,
    /// List only the processes of this user's jobs
    #[arg(short, long)]
    pub user: Option<String>,
    /// List only the processes that run on this node
    #[arg(short, long)]
    pub node: Option<String>,
}

/// The arguments of `top`.
#[derive(ClapArgs, Debug)]
pub struct TopArgs {
    /// The interval between updates, from 0.1 to 3600
    #[arg(short, long, value_name = "SECONDS", default_value = "2", value_parser = interval)]
    pub delay: Duration,
    /// Print N reports as plain tables, and exit
    #[arg(short = 'n', long, value_name = "N")]
    pub iterations: Option<NonZeroU64>,
}

/// The arguments of `drain`.
#[derive(ClapArgs, Debug)]
#[command(group = ArgGroup::new("existing")
    .conflicts_with_all(["reason", "dry_run", "timeout", "deadline", "force", "detach"])
    .conflicts_with_all(["allow_wait", "independent", "carry", "no_carry", "reset_connections"]))]
pub struct DrainArgs {
    /// The node
    pub node: String,
    /// The reason for the drain, shown in the node list
    #[arg(long, default_value = "drain")]
    pub reason: String,
    /// Print the plan and the expected result without changing anything
    #[arg(long, conflicts_with = "detach")]
    pub dry_run: bool,
    /// Stop after this long at the latest (for example 90s or 10m); the node stays cordoned
    #[arg(long, value_name = "TIME", default_value = "10m", value_parser = duration_ms)]
    pub timeout: u64,
    /// Keep trying for this long, so that jobs which cannot move have time to finish
    #[arg(long, value_name = "TIME", value_parser = duration_ms, conflicts_with = "timeout")]
    pub deadline: Option<u64>,
    /// Move ordinary jobs together with their files, so that they keep running and writing
    ///
    /// The default is set in the node's nodes.toml, and is on in a new installation.
    #[arg(long, overrides_with = "no_carry")]
    pub carry: bool,
    /// Do not take the files of ordinary jobs along
    #[arg(long, overrides_with = "carry")]
    pub no_carry: bool,
    /// Also move jobs without their files; they wait when they need one, and return at uncordon
    #[arg(long)]
    pub allow_wait: bool,
    /// Give jobs that share a directory one copy each; they must not depend on each other
    #[arg(long)]
    pub independent: bool,
    /// Also move jobs with connections that leave them, and reset these connections
    #[arg(long)]
    pub reset_connections: bool,
    /// Finally end whatever has not moved; jobs with --restart exec start again on another node
    #[arg(long)]
    pub force: bool,
    /// Start the drain and return
    #[arg(short, long)]
    pub detach: bool,
    /// Show the progress and the result of the node's latest drain, without starting one
    #[arg(short, long, group = "existing")]
    pub watch: bool,
    /// Stop the drain after the moves that are in progress; the node stays cordoned
    #[arg(long, group = "existing")]
    pub cancel: bool,
}

/// The subcommands of `balance`.
#[derive(Subcommand, Debug)]
pub enum BalanceCommand {
    /// Stop all automatic moves on the nodes that are up, until they reboot (root only)
    Pause,
    /// Allow automatic moves again (root only)
    Resume,
}

/// The subcommands of `node`.
#[derive(Subcommand, Debug)]
pub enum NodeCommand {
    /// List the nodes
    List,
    /// Drain a node and remove it from the cluster (root only)
    Remove {
        /// The node
        node: String,
    },
}

/// The subcommands of `mem`.
#[derive(Subcommand, Debug)]
pub enum MemCommand {
    /// Show the memory that nodes hold for each other, with paging rates and fault latencies
    Status,
}

/// The definition, for manual pages and completions.
pub fn command() -> clap::Command {
    Args::command()
}

#[cfg(test)]
mod tests {
    use super::*;

    pub(super) fn parse(line: &str) -> Result<Args, clap::Error> {
        super::parse(format!("clusterctl {line}").split_whitespace().map(Into::into).collect())
    }

    #[test]
    fn definition_is_sound() {
        command().debug_assert();
        let about = |command: &clap::Command| command.get_about().map(ToString::to_string);
        let root = command();
        assert_eq!(
            about(&root).as_deref(),
            Some("Run, move and monitor processes on a Holon cluster")
        );
        let run = root.find_subcommand("run").expect("there");
        assert_eq!(about(run).as_deref(), Some("Run a command as a cluster job"));
        let job = root.find_subcommand("job").expect("there");
        assert_eq!(about(job).as_deref(), Some("List, inspect and control jobs"));
    }

    #[test]
    fn forms_that_scripts_use() {
        for line in [
            "run -- true",
            "run --on node2 --restart exec --uid 1000 -- sh -c true",
            "run -d -- sleep 9",
            "ps",
            "ps -w",
            "ps -o json",
            "-o json ps",
            "status -o json",
            "status --test -o json",
            "node list",
            "job list -o json",
            "job show 3",
            "job trace 3 -f t.json --duration 5s --interval 10ms -o json",
            "run --trace t.json --trace-interval 10ms -- make",
            "job kill 3 -s KILL",
            "mem status",
            "mem status -o json",
            "blast node2",
            "events -w",
            "events -o json",
            "migrate 3.17 --to node2",
            "drain node2",
            "drain node2 --reason fan --timeout 90s",
            "migrate 3 --to node2",
            "migrate sim --to node2",
            "explain sim.17",
            "undrain node2",
            "cordon node2 --reason fan",
            "uncordon node2",
            "drain node2 -d --deadline 1h --force",
            "drain node2 --watch",
            "drain node2 --cancel",
            "run -d --portable --name sim --memory 4G --cpus 0.5 -- sim",
            "run -d -t --portable --addr 192.0.2.7/24 -- bash",
            "ps --job sim --user anna --node node2",
            "job list --user anna --home node1 --state running",
            "job logs -f -n 10 sim",
            "job wait 3 sim --timeout 1m",
            "job attach sim",
            "job exec sim ls -l",
            "job move sim --to node2 --dry-run",
            "run -d --carry a --carry b --checkpoint-every 5m -- sim",
            "checkpoint sim --to sim.ckpt --stop",
            "restore sim.ckpt --check",
            "files list -o json",
            "files recover 3-1798826564 a b --to old",
            "files free job-3 workspace-a --only-copy",
            "run --env A --env B=1 --env-file - -- true",
            "service apply -f db.toml --env PASSWORD --unset env.A",
            "service apply web --after db --restart on-failure -- server --port 7",
            "service show db --file --secrets -o json",
            "service stop db --no-wait",
            "service maintenance db off",
            "explain 3.17",
            "run --no-balance -- true",
            "balance -o json",
            "balance pause",
            "pin 3.17",
            "shell --on node2",
            "top -d 0.5 -n 3",
            "version",
        ] {
            assert!(parse(line).is_ok(), "{line}");
        }
    }

    #[test]
    fn what_is_refused() {
        for line in ["", "run", "migrate 3.0 --to node2", "migrate 3.17", "ps -o xml", "drain"] {
            assert!(parse(line).is_err(), "{line}");
        }
    }

    #[test]
    fn contradicting_options_are_refused() {
        for line in [
            "run -d --checkpoint-every 0 x",
            "checkpoint 3 --stop",
            "service apply",
            "service apply web --restart never",
            "service show db --secrets",
            "service maintenance db",
            "run --addr 192.0.2.7 x",
            "drain n --cancel --watch",
            "drain n --cancel --force",
            "drain n --timeout 1m --deadline 1m",
        ] {
            assert!(parse(line).is_err(), "{line}");
        }
    }

    #[test]
    fn trace_options_are_checked() {
        for line in ["job trace 3 --interval 0", "run --trace-interval 1s x"] {
            assert!(parse(line).is_err(), "{line}");
        }
    }

    #[test]
    fn a_command_keeps_its_options() {
        let Ok(Args { command: Command::Run(run), .. }) = parse("run ls -d --on") else {
            panic!("no run")
        };
        assert!(!run.detach && run.on.is_none());
        assert_eq!(run.command, ["ls", "-d", "--on"]);
    }
}
