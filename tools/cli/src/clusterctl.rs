//! The command line of `clusterctl`.

use clap::{ArgAction, Args as ClapArgs, CommandFactory, Parser, Subcommand, ValueEnum};
use holon_api::request::Restart;
use holon_api::{Code, ProcessId, EXIT_NODE_LOST};
use std::ffi::OsString;
use std::path::PathBuf;

/// Each exit status and what it means.
pub fn exit_codes() -> Vec<(String, String)> {
    let row = |status: &dyn ToString, text: &str| (status.to_string(), text.to_owned());
    let mut rows = vec![row(&0, "done")];
    rows.extend(Code::ALL.iter().map(|code| row(&code.status(), code.text())));
    rows.push(row(&EXIT_NODE_LOST, "run: the node was lost that the command ran on"));
    rows.push(row(&"else", "run: the command's own status, or 128+n for signal n"));
    rows
}

fn exit_help() -> String {
    let line = |(status, text): &(String, String)| format!("\n  {status:>4}  {text}");
    "Exit status:".to_owned() + &exit_codes().iter().map(line).collect::<String>()
}

/// Runs, moves and watches processes of a Holon cluster
///
/// It talks to holond on the same machine, which speaks for all nodes. Root and members of the
/// group holon may use it. A process is called JOB.PID, such as 3.17: its job's number, and the PID
/// that it has itself.
#[derive(Parser, Debug)]
#[command(name = "clusterctl", version, after_help = exit_help(), disable_help_subcommand = true)]
pub struct Args {
    /// How the answer is printed
    #[arg(short, long, value_enum, default_value_t = Format::Table, global = true)]
    pub output: Format,
    /// Where holond listens
    #[arg(long, default_value = holon_api::SOCKET_PATH, global = true, hide = true)]
    pub socket: PathBuf,
    /// What to do.
    #[command(subcommand)]
    pub command: Command,
}

/// Forms of output.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Format {
    /// For people; in a terminal, tables are cut to its width
    Table,
    /// One JSON object; with --watch one per line
    Json,
}

/// What to do.
#[derive(Subcommand, Debug)]
pub enum Command {
    /// Run a command as a job of the cluster
    ///
    /// The job is the command and all that it starts. Its home is this node, whose files it sees
    /// wherever it runs. Without --detach, clusterctl stands for the command: it passes on input,
    /// output and signals, and ends with its exit status.
    Run(RunArgs),
    /// Show the cluster in short, and by the exit status whether all is well
    ///
    /// The exit status is 0 if all nodes are up and nothing is wrong, and 11 if anything is: lines
    /// that begin with "!" say what. Any other means that the question was not answered.
    Status,
    /// List the processes of all jobs
    Ps {
        /// Stay, and list again when something changed
        #[arg(short, long)]
        watch: bool,
    },
    /// Move a running process with its descendants, or a whole job, to another node
    Migrate {
        /// The process, such as 3.17, or the job
        #[arg(value_name = "JOB[.PID]")]
        process: holon_api::id::JobOrProcess,
        /// The node to move to, or "home"
        #[arg(long, value_name = "NODE")]
        to: String,
    },
    /// Move everything off a node and keep new work away
    ///
    /// It ends with a line that says whether the node may be powered off. What can't be moved is
    /// named, with the reason; the exit status is 4 then.
    Drain(DrainArgs),
    /// Let new work in again after a drain
    Undrain {
        /// The node
        node: String,
    },
    /// Tell whether a process can move, and if not why
    Explain {
        /// The process, such as 3.17
        #[arg(value_name = "JOB.PID")]
        process: ProcessId,
    },
    /// Show what happened
    Events {
        /// Stay, and show what happens next
        #[arg(short, long)]
        watch: bool,
    },
    /// List the nodes
    #[command(subcommand)]
    Node(NodeCommand),
    /// Show remote memory
    #[command(subcommand)]
    Mem(MemCommand),
    /// Tell what would be hurt by a node's loss
    Blast {
        /// The node
        node: String,
    },
    /// List jobs, look at one or send it a signal
    #[command(subcommand)]
    Job(JobCommand),
    /// Show versions of tool, daemon and module
    Version,
}

/// What `run` is told.
#[derive(ClapArgs, Debug)]
pub struct RunArgs {
    /// Make this node the job's home
    #[arg(long, value_name = "NODE")]
    pub on: Option<String>,
    /// What to do when the job is lost with a node
    #[arg(long, value_enum, default_value_t = RestartArg::Never)]
    pub restart: RestartArg,
    /// Run as this user
    #[arg(long, value_name = "USER")]
    pub uid: Option<String>,
    /// Don't wait: print the job's number; its output goes to /var/log/holon/job-N.out at its home
    #[arg(short, long)]
    pub detach: bool,
    /// Start there instead of in this directory
    #[arg(long, value_name = "DIR")]
    pub cwd: Option<PathBuf>,
    /// Make a terminal for the job though stdin is none
    #[arg(short, long, action = ArgAction::SetTrue)]
    pub tty: bool,
    /// The command and its arguments
    #[arg(required = true, trailing_var_arg = true, value_name = "CMD")]
    pub command: Vec<OsString>,
}

/// What to do with a lost job.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum RestartArg {
    /// Nothing
    Never,
    /// Execute its command again elsewhere
    Exec,
}

impl From<RestartArg> for Restart {
    fn from(arg: RestartArg) -> Self {
        match arg {
            RestartArg::Never => Self::Never,
            RestartArg::Exec => Self::Exec,
        }
    }
}

/// What `drain` is told.
#[derive(ClapArgs, Debug)]
pub struct DrainArgs {
    /// The node
    pub node: String,
    /// Why, for those who look at the node later
    #[arg(long, default_value = "drain")]
    pub reason: String,
    /// Only show what would be done
    #[arg(long)]
    pub dry_run: bool,
    /// Give up waiting after this long (such as 90s, 10m); the node stays cordoned
    #[arg(long, value_name = "TIME", default_value = "10m", value_parser = duration_ms)]
    pub timeout: u64,
}

/// Of `node`.
#[derive(Subcommand, Debug)]
pub enum NodeCommand {
    /// List the nodes
    List,
}

/// Of `mem`.
#[derive(Subcommand, Debug)]
pub enum MemCommand {
    /// Show who lends memory to whom, and how that goes
    Status,
}

/// Of `job`.
#[derive(Subcommand, Debug)]
pub enum JobCommand {
    /// List the jobs
    List {
        /// Also those that have ended
        #[arg(short, long)]
        all: bool,
    },
    /// Show one job and its processes
    Show {
        /// The job's number
        job: u32,
    },
    /// Send a signal to all processes of a job
    Kill {
        /// The job's number
        job: u32,
        /// The signal, by name or number
        #[arg(short, long, default_value = "TERM", value_parser = signal_number)]
        signal: i32,
    },
}

/// The definition, for manual pages and completions.
pub fn command() -> clap::Command {
    Args::command()
}

/// A time such as `90s`, `10m`, `500ms`; a bare number is seconds.
fn duration_ms(text: &str) -> Result<u64, String> {
    let digits = text.len() - text.trim_start_matches(|c: char| c.is_ascii_digit()).len();
    let (number, unit) = text.split_at(digits);
    let factor = match unit {
        "ms" => 1,
        "" | "s" => 1000,
        "m" => 60_000,
        "h" => 3_600_000,
        _ => return Err("use a number with ms, s, m or h".into()),
    };
    let number: u64 = number.parse().map_err(|_| "use a number with ms, s, m or h")?;
    number.checked_mul(factor).ok_or_else(|| "that is too long".into())
}

fn signal_number(text: &str) -> Result<i32, String> {
    if let Ok(number) = text.parse::<i32>() {
        let known = nix::sys::signal::Signal::try_from(number);
        return known.map(|s| s as i32).map_err(|_| format!("no signal {number}"));
    }
    let upper = text.to_ascii_uppercase();
    let name = if upper.starts_with("SIG") { upper } else { format!("SIG{upper}") };
    let signal: Result<nix::sys::signal::Signal, _> = name.parse();
    signal.map(|s| s as i32).map_err(|_| format!("no signal {text}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(words: &[&str]) -> Result<Args, clap::Error> {
        Args::try_parse_from(std::iter::once("clusterctl").chain(words.iter().copied()))
    }

    #[test]
    fn definition_is_sound() {
        command().debug_assert();
        let about = |command: &clap::Command| command.get_about().map(ToString::to_string);
        let root = command();
        assert_eq!(
            about(&root).as_deref(),
            Some("Runs, moves and watches processes of a Holon cluster")
        );
        let run = root.find_subcommand("run").expect("there");
        assert_eq!(about(run).as_deref(), Some("Run a command as a job of the cluster"));
        let job = root.find_subcommand("job").expect("there");
        assert_eq!(about(job).as_deref(), Some("List jobs, look at one or send it a signal"));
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
            "node list",
            "job list -o json",
            "job show 3",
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
            "undrain node2",
            "explain 3.17",
            "version",
        ] {
            let words: Vec<&str> = line.split(' ').collect();
            assert!(parse(&words).is_ok(), "{line}");
        }
    }

    #[test]
    fn what_is_refused() {
        for line in ["", "run", "migrate 3. --to node2", "migrate 3.17", "ps -o xml", "drain"] {
            let words: Vec<&str> = line.split(' ').filter(|word| !word.is_empty()).collect();
            assert!(parse(&words).is_err(), "{line}");
        }
    }

    #[test]
    fn a_command_keeps_its_options() {
        let Ok(Args { command: Command::Run(run), .. }) = parse(&["run", "ls", "-d", "--on"])
        else {
            panic!("no run")
        };
        assert!(!run.detach && run.on.is_none());
        assert_eq!(run.command, ["ls", "-d", "--on"]);
    }

    #[test]
    fn times_and_signals() {
        assert_eq!(duration_ms("90s"), Ok(90_000));
        assert_eq!(duration_ms("2m"), Ok(120_000));
        assert_eq!(duration_ms("5"), Ok(5000));
        assert!(duration_ms("m").is_err() && duration_ms("5 parsecs").is_err());
        assert_eq!(signal_number("KILL"), Ok(9));
        assert_eq!(signal_number("sigterm"), Ok(15));
        assert_eq!(signal_number("10"), Ok(10));
        assert!(signal_number("77").is_err() && signal_number("x").is_err());
    }
}
