//! The command line.

use std::path::PathBuf;
use std::time::Duration;

use clap::{value_parser, Args, Parser, Subcommand, ValueEnum};

use crate::image::Kernel;
use crate::instance::control::Encryption;
use crate::node::accelerator::Accelerator;
use crate::support::programs::Package;

/// Builds virtual machines, runs Holon clusters on them, injects faults, and runs the tests.
#[derive(Debug, Parser)]
#[command(name = "cargo testbed", bin_name = "cargo testbed", version)]
pub(crate) struct Cli {
    /// Directory for the cluster's state and logs; clusters in different directories are
    /// independent [default: target/testbed]
    #[arg(long, global = true, env = "HOLON_TESTBED_DIR", value_name = "DIR")]
    pub dir: Option<PathBuf>,
    /// Kernel that the guests run
    #[arg(long, global = true, env = "HOLON_TESTBED_KERNEL", value_enum, default_value_t)]
    pub kernel: Kernel,
    /// What executes the guests' instructions; a cluster with other CPU models is always emulated
    /// [default: kvm if the host has it]
    #[arg(long, global = true, env = "HOLON_TESTBED_ACCEL", value_enum)]
    pub accel: Option<Accelerator>,
    /// Make the guests resemble real machines: the generic kernel, five levels of page tables,
    /// CPU mitigations, full preemption, and a VLAN on a bond of a card with offloads
    #[arg(long, global = true, env = "HOLON_TESTBED_HARDWARE", conflicts_with = "kernel")]
    pub hardware: bool,
    /// Use a guest image that has the servers and runtimes which long scenarios would unpack
    /// [default: true for `test --all`]
    #[arg(long, global = true, env = "HOLON_TESTBED_PRELOAD", value_name = "BOOL")]
    #[arg(num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    preload: Option<bool>,
    /// Compile daemon and module incrementally and without LTO, as `reload` and `test --reuse` do
    #[arg(long, global = true, env = "HOLON_TESTBED_INCREMENTAL")]
    pub incremental: bool,
    /// Imitate fast guests: wait before each step, and turn off their periodic writeback
    #[arg(long, global = true, env = "HOLON_TESTBED_STEP_DELAY", value_name = "SECONDS")]
    #[arg(default_value = "0", value_parser = crate::delay::parse)]
    pub step_delay: Duration,
    /// The command to run
    #[command(subcommand)]
    pub command: Command,
}

impl Cli {
    /// Whether the guests have the large packages. The full set starts dozens of clusters, each of
    /// which would unpack them again.
    pub(crate) fn preloads(&self) -> bool {
        self.preload.unwrap_or(matches!(&self.command, Command::Test(test) if test.all))
    }
}

/// All commands.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Install missing host packages and build the guest image
    Prepare(Prepare),
    /// Build the module, the tools and their packages without starting guests
    Build(Build),
    /// Build Holon, start a cluster, and wait until its nodes see each other
    Up(Up),
    /// Stop the cluster and delete its disks
    Down,
    /// Build Holon and restart its module and daemon on the running cluster; kills all jobs
    Reload,
    /// Show the state of nodes and links
    Status,
    /// Run a command on a node as root, passing its standard streams and exit status through
    Exec(Exec),
    /// Copy a file or directory to a node
    Push {
        /// Node to copy to
        node: NodeName,
        /// Path on the host
        source: PathBuf,
        /// Path on the node
        destination: String,
    },
    /// Copy a file or directory from a node
    Pull {
        /// Node to copy from
        node: NodeName,
        /// Path on the node
        source: String,
        /// Path on the host
        destination: PathBuf,
    },
    /// Install large programs on all nodes, until they are powered off
    Programs {
        /// Programs to install
        #[arg(required = true)]
        packages: Vec<Package>,
        /// Also compile this C file with each MPI library, as /usr/local/bin/NAME-LIBRARY
        #[arg(long, value_name = "FILE")]
        compile: Option<PathBuf>,
    },
    /// Power a node off without shutting it down
    Kill {
        /// Node to power off
        node: NodeName,
    },
    /// Boot a node that is off, and wait until it has rejoined the cluster
    Start {
        /// Node to boot
        node: NodeName,
        /// Discard the node's disk and restore it from the template, which is faster than booting
        #[arg(long)]
        fresh: bool,
    },
    /// Freeze a node's CPUs and clock
    Pause {
        /// Node to freeze
        node: NodeName,
    },
    /// Let a paused node run again
    Resume {
        /// Node to resume
        node: NodeName,
    },
    /// Replace the faults that are injected on the link between two nodes
    Link(Link),
    /// Run host checks and scenarios on guests; the last line is "N passed, N failed"
    Test(Test),
    /// Show which tests of a release have passed, and at which commits
    Report(Report),
    /// Demonstrate migration, a drain, a node failure and a distributed build on three guests
    Demo(Prepare),
    /// Drain a node of a new cluster and draw what happened as an SVG, for the README
    Record(Record),
    /// Run benchmarks that compare Holon with other tools
    Bench(Bench),
    /// Supervise a cluster's QEMU processes (started by `up`)
    #[command(hide = true)]
    Supervise,
}

/// Arguments of `prepare` and `demo`.
#[derive(Debug, Args)]
pub(crate) struct Prepare {
    /// Install missing host packages without asking
    #[arg(long, short)]
    pub yes: bool,
    /// Rebuild the guest image from the distribution's current packages
    #[arg(long)]
    pub fresh: bool,
}

/// Arguments of `build`.
#[derive(Debug, Args)]
pub(crate) struct Build {
    /// Build the tools in the development profile, as `up` and `test` do, instead of for release
    #[arg(long)]
    pub dev: bool,
    /// Also build the module with its self-test ioctls, which some scenarios load
    #[arg(long)]
    pub selftest: bool,
    /// Install missing host packages without asking
    #[arg(long, short)]
    pub yes: bool,
}

/// Arguments of `test`.
#[derive(Debug, Args)]
#[command(
    after_help = "Exit status: 0 if all tests passed, 1 if one failed, 3 if none failed but \
                        some have not run yet."
)]
pub(crate) struct Test {
    /// Run the tests whose names start with one of these [default: the quick set that CI runs, or
    /// the lockdep set on that kernel]
    pub names: Vec<String>,
    /// Run the full set, without the slowest scenarios and with one of those that repeat each
    /// other; implies --resume
    #[arg(long, conflicts_with = "names")]
    pub all: bool,
    /// Run the host checks, and the scenarios for the files that differ from a commit [default:
    /// HEAD]
    #[arg(long, value_name = "COMMIT", num_args = 0..=1, default_missing_value = "HEAD")]
    #[arg(conflicts_with_all = ["names", "all"])]
    pub changed: Option<String>,
    /// Run part N of the full set's scenarios, in at most 30 minutes; implies --resume
    #[arg(long, value_name = "N", conflicts_with_all = ["names", "all", "changed", "soak"])]
    pub shard: Option<usize>,
    /// Include the slowest scenarios, run all cases among which the seed would choose, and repeat
    /// moves more often; alone, it selects all tests
    #[arg(long)]
    pub soak: bool,
    /// Write the scenarios' durations to qemu-testbed/durations.txt, which --shard uses
    #[arg(long, conflicts_with = "soak")]
    pub save_durations: bool,
    /// Leave out the tests whose names start with NAME; may be given more than once
    #[arg(long, value_name = "NAME")]
    pub skip: Vec<String>,
    /// Seed for link faults and randomized scenarios
    #[arg(long, default_value_t = 1, value_name = "S")]
    pub seed: u64,
    /// Run the scenarios N times, with the seeds S, S+1 and so on
    #[arg(long, default_value_t = 1, value_name = "N")]
    #[arg(value_parser = value_parser!(u16).range(1..))]
    pub repeat: u16,
    /// Run this many clusters side by side [default: 2 with --all, else 1]
    #[arg(long, value_name = "N", conflicts_with_all = ["keep", "reuse"])]
    #[arg(value_parser = value_parser!(u8).range(1..))]
    pub clusters: Option<u8>,
    /// Stop at the first failed scenario, and leave the last cluster running
    #[arg(long)]
    pub keep: bool,
    /// Use the running cluster, and reload it if the build has changed; implies --keep. Results
    /// are not recorded
    #[arg(long, conflicts_with_all = ["all", "shard", "resume", "since", "rerun"])]
    pub reuse: bool,
    /// Skip the tests that already have a result for this commit, kernel and seed, and count their
    /// results
    #[arg(long)]
    pub resume: bool,
    /// Also skip the tests that have passed at COMMIT or a later one, unless they have failed
    /// since; implies --resume
    #[arg(long, value_name = "COMMIT")]
    pub since: Option<String>,
    /// Run tests again even if they have a result; their earlier failures still count
    #[arg(long)]
    pub rerun: bool,
    /// Boot all guests without slab debugging and KFENCE [default: the quick set, the scenarios
    /// about memory, bad input and kernel objects, and all with --soak have them]
    #[arg(long)]
    pub no_slab_debug: bool,
    /// Start no further test after this many minutes
    #[arg(long, value_name = "MINUTES")]
    pub budget: Option<u32>,
    /// Accepted for compatibility; jobs always use holonfs
    #[arg(long, value_enum, default_value_t, hide = true)]
    pub files: Files,
    /// Install missing host packages without asking
    #[arg(long, short)]
    pub yes: bool,
    /// Print the names of all tests, or of the selected ones, and exit
    #[arg(long)]
    pub list: bool,
}

impl Test {
    /// Whether the run continues from the recorded results.
    pub(crate) fn resumes(&self) -> bool {
        self.all || self.resume || self.since.is_some() || self.shard.is_some()
    }

    /// The seed of each round.
    pub(crate) fn seeds(&self) -> impl Iterator<Item = u64> + '_ {
        (0..self.repeat).map(|round| self.seed.wrapping_add(round.into()))
    }

    /// How many clusters run at a time. One keeps little more than one core busy, since most
    /// scenarios work on one node at a time or wait for a timeout.
    pub(crate) fn clusters(&self) -> u8 {
        self.clusters.unwrap_or(if self.all && !self.keep { 2 } else { 1 })
    }
}

/// Arguments of `report`.
#[derive(Debug, Args)]
#[command(after_help = "The exit status is that of `test`.")]
pub(crate) struct Report {
    /// The first commit whose results count
    #[arg(long, value_name = "COMMIT", default_value = "HEAD")]
    pub since: String,
    /// The seed of the full set
    #[arg(long, default_value_t = 1, value_name = "S")]
    pub seed: u64,
    /// Also copy the results to qemu-testbed/results, from where other hosts read them
    #[arg(long)]
    pub save: bool,
}

/// Arguments of `record`.
#[derive(Debug, Args)]
pub(crate) struct Record {
    /// File to write [default: docs/drain.svg in the repository]
    pub file: Option<PathBuf>,
    /// Install the packages of the last `build` or `test` instead of building
    #[arg(long)]
    pub no_build: bool,
    /// Install missing host packages without asking
    #[arg(long, short)]
    pub yes: bool,
}

/// Arguments of `bench`.
#[derive(Debug, Args)]
pub(crate) struct Bench {
    /// Run the benchmarks with these names, or whose names start so [default: all but tune-*]
    pub names: Vec<String>,
    #[command(flatten)]
    pub options: crate::bench::Options,
    /// Use the tools of the development profile, which `test` has built, instead of a release build
    #[arg(long)]
    pub dev: bool,
    /// Install missing host packages without asking
    #[arg(long, short)]
    pub yes: bool,
    /// Print the names of all benchmarks and exit
    #[arg(long)]
    pub list: bool,
}

/// Arguments of `up`.
#[derive(Debug, Args)]
pub(crate) struct Up {
    /// Number of nodes
    #[arg(long, default_value_t = 3)]
    pub nodes: usize,
    /// Memory per node, in MB
    #[arg(long, default_value_t = 768, value_name = "MB")]
    pub mem: u32,
    /// Virtual CPUs per node
    #[arg(long, default_value_t = 2, value_name = "K")]
    pub cpus: u32,
    /// Give this node eight virtual CPUs in two NUMA nodes
    #[arg(long, value_name = "NODE")]
    pub wide: Option<NodeName>,
    /// Give a node one of QEMU's CPU models, as in node2=EPYC; may be given more than once
    #[arg(long, value_name = "NODE=MODEL")]
    pub cpu: Vec<NodeCpu>,
    /// Seed for random link faults
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
    /// Encryption of the traffic between nodes
    #[arg(long, value_enum, default_value_t = Encryption::Plain)]
    pub encryption: Encryption,
    /// Accepted for compatibility; jobs always use holonfs
    #[arg(long, value_enum, default_value_t, hide = true)]
    pub files: Files,
    /// Start the guests without Holon, for example to load a module by hand
    #[arg(long)]
    pub bare: bool,
    /// Do not give node1 a package, a group and a mount that the other nodes lack
    #[arg(long)]
    pub alike: bool,
    /// Install the packages of the last build instead of building
    #[arg(long, conflicts_with = "bare")]
    pub no_build: bool,
    /// Install missing host packages without asking
    #[arg(long, short)]
    pub yes: bool,
}

/// Arguments of `exec`.
#[derive(Debug, Args)]
pub(crate) struct Exec {
    /// Node to run the command on
    pub node: NodeName,
    /// Allocate a terminal
    #[arg(short = 't')]
    pub terminal: bool,
    /// Program and arguments, passed unchanged; a single argument is run by the node's shell
    #[arg(last = true, required = true, value_name = "CMD")]
    pub words: Vec<String>,
}

/// Arguments of `link`.
#[derive(Debug, Args)]
pub(crate) struct Link {
    /// Node at one end of the link
    #[arg(required_unless_present_any = ["clear", "filter_macs"], requires = "b")]
    pub a: Option<NodeName>,
    /// Node at the other end
    pub b: Option<NodeName>,
    /// Drop all frames
    #[arg(long)]
    pub down: bool,
    /// Change only the direction from A to B
    #[arg(long)]
    pub one_way: bool,
    /// Fraction of frames to drop, such as 0.05 or 5%
    #[arg(long, value_name = "P", value_parser = probability, default_value = "0")]
    pub loss: f64,
    /// Delay of every frame, in milliseconds
    #[arg(long, value_name = "MS", default_value_t = 0)]
    pub delay: u64,
    /// Fraction of frames to duplicate
    #[arg(long, value_name = "P", value_parser = probability, default_value = "0")]
    pub dup: f64,
    /// Fraction of frames to deliver out of order
    #[arg(long, value_name = "P", value_parser = probability, default_value = "0")]
    pub reorder: f64,
    /// Fraction of frames in which to flip one bit
    #[arg(long, value_name = "P", value_parser = probability, default_value = "0")]
    pub corrupt: f64,
    /// Bandwidth limit in Mbit/s; 0 means unlimited
    #[arg(long, value_name = "M", default_value_t = 0)]
    pub rate: u64,
    /// On all links, drop the frames from and to any MAC address but the nodes' own
    #[arg(long, conflicts_with_all = ["a", "b", "clear"])]
    pub filter_macs: bool,
    /// Remove all faults from all links
    #[arg(long, conflicts_with_all = ["a", "b"])]
    pub clear: bool,
}

/// The values of `--files`. Both select holonfs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub(crate) enum Files {
    #[default]
    #[value(alias = "holonfs")]
    Tree,
    Nfs,
}

/// `node2`, or just `2`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct NodeName(pub usize);

impl std::str::FromStr for NodeName {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let digits = text.strip_prefix("node").unwrap_or(text);
        match digits.parse() {
            Ok(node) if node > 0 => Ok(Self(node)),
            _ => Err("expected a node name such as node1, or its number".into()),
        }
    }
}

/// A node and the model of its CPU.
#[derive(Clone, Debug)]
pub(crate) struct NodeCpu {
    pub node: NodeName,
    /// The argument of QEMU's `-cpu`, which may add and remove features.
    pub model: String,
}

impl std::str::FromStr for NodeCpu {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.split_once('=') {
            Some((node, model)) if !model.is_empty() => {
                Ok(Self { node: node.parse()?, model: model.to_owned() })
            }
            _ => Err("expected a node and one of QEMU's CPU models, such as node2=EPYC".into()),
        }
    }
}

fn probability(text: &str) -> Result<f64, String> {
    let value = match text.strip_suffix('%') {
        Some(percent) => percent.parse::<f64>().map(|value| value / 100.0),
        None => text.parse(),
    };
    match value {
        Ok(value) if (0.0..=1.0).contains(&value) => Ok(value),
        _ => Err("expected a probability from 0 to 1, or from 0% to 100%".into()),
    }
}

#[cfg(test)]
mod tests {
    use clap::{CommandFactory, FromArgMatches};

    use super::*;

    #[test]
    fn the_command_line_is_sound() {
        Cli::command().debug_assert();
    }

    #[test]
    fn the_full_set_preloads_unless_it_is_told_not_to() {
        let preloads = |line: &str| {
            let matches = Cli::command().mut_arg("preload", |it| it.env(None));
            let matches = matches.get_matches_from(line.split(' '));
            Cli::from_arg_matches(&matches).expect("valid").preloads()
        };
        assert!(preloads("x test --all") && preloads("x test --preload drain"));
        assert!(!preloads("x test") && !preloads("x test --all --preload=false"));
    }

    #[test]
    fn nodes_and_probabilities() {
        assert_eq!("node3".parse(), Ok(NodeName(3)));
        assert_eq!("3".parse(), Ok(NodeName(3)));
        assert!("node0".parse::<NodeName>().is_err());
        assert_eq!(probability("5%"), Ok(0.05));
        assert_eq!(probability("0.5"), Ok(0.5));
        assert!(probability("2").is_err());
    }

    #[test]
    fn exec_takes_everything_behind_the_dashes() {
        let cli = Cli::try_parse_from(["x", "exec", "node1", "-t", "--", "ls", "-l", "--", "a"]);
        let Ok(Cli { command: Command::Exec(exec), .. }) = cli else { panic!("{cli:?}") };
        assert!(exec.terminal);
        assert_eq!(exec.words, ["ls", "-l", "--", "a"]);
    }
}
