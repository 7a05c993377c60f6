//! The loads that policies are compared on. A seed gives every policy the same tasks.

use holon_simkit::Rng;
use sched_migrate::policy::balancer::NodeId;

use super::node::STEP;
use super::{Cluster, Program, Setup, Totals};

/// The shortest and the longest Pareto lifetime.
const PARETO: (f64, f64) = (0.1, 100.0);
/// The shortest and the longest compiler. In between, each doubling of the time is equally common.
const COMPILERS: (f64, f64) = (0.5, 16.0);

/// The distribution of the tasks' CPU times.
#[derive(Debug, Clone, Copy)]
pub enum Lifetimes {
    /// A Pareto distribution with this exponent, between 0.1 and 100 s.
    Pareto(f64),
    /// Always this long, so that age says nothing about the remaining time.
    Equal(f64),
}

impl Lifetimes {
    fn quantile(self, share: f64) -> f64 {
        let (low, high) = PARETO;
        match self {
            Self::Pareto(exponent) => {
                low * (1.0 - share * (1.0 - (low / high).powf(exponent))).powf(-1.0 / exponent)
            }
            Self::Equal(work) => work,
        }
    }

    fn mean(self) -> f64 {
        const POINTS: u32 = 20_000;
        let shares = (0..POINTS).map(|point| (f64::from(point) + 0.5) / f64::from(POINTS));
        shares.map(|share| self.quantile(share)).sum::<f64>() / f64::from(POINTS)
    }
}

/// A way to start tasks.
#[derive(Debug, Clone, Copy)]
pub enum Workload {
    /// Independent tasks that arrive at random times.
    Arrivals {
        /// Their CPU times.
        lifetimes: Lifetimes,
        /// The share of the cluster's CPUs that they need.
        load: f64,
        /// Whether all of them arrive at the first node instead of at a random one.
        one_hot_node: bool,
        /// For how long they arrive.
        seconds: f64,
        /// How often a node crashes in that time.
        crashes: u32,
    },
    /// `xargs -P` on the first node.
    Batch {
        /// The number of tasks.
        tasks: u32,
        /// How many of them run at once.
        parallel: usize,
        /// The CPU time of each.
        work: f64,
    },
    /// A training run on the first node, which starts new workers for each epoch.
    Epochs {
        /// The number of epochs.
        epochs: u32,
        /// The workers of each.
        workers: u32,
        /// What each of them does.
        program: Program,
    },
    /// `make -j` on the first node, whose compilers are placed.
    Build {
        /// The number of compilers.
        files: u32,
        /// How many of them run at once.
        parallel: usize,
    },
}

/// The result of a run.
#[derive(Debug, Clone, PartialEq)]
pub struct Report {
    /// What happened.
    pub totals: Totals,
    /// The number of tasks that were started.
    pub started: u64,
    /// When the last task ended.
    pub seconds: f64,
    /// The mean of the tasks' wall times divided by their CPU times.
    pub mean_slowdown: f64,
    /// The messages that a node sent per second while tasks were being started or a batch ran.
    pub message_rate: f64,
}

impl Workload {
    /// Runs the load until all of its tasks have ended.
    pub fn run(self, setup: Setup, seed: u64) -> Report {
        let nodes = setup.machines.len() as f64;
        let mut cluster = Cluster::new(setup, seed);
        let started = self.feed(&mut cluster, &mut Rng::new(!seed));
        let message_rate = cluster.totals.messages as f64 / nodes / cluster.now();
        while cluster.totals.finished + cluster.totals.killed < started {
            cluster.step();
        }
        let (seconds, totals) = (cluster.now(), cluster.totals);
        let mean_slowdown = totals.slowdowns / totals.finished as f64;
        Report { totals, started, seconds, mean_slowdown, message_rate }
    }

    /// Starts the tasks as time passes, and returns their number.
    fn feed(self, cluster: &mut Cluster, rng: &mut Rng) -> u64 {
        let nodes = cluster.nodes.len() as NodeId;
        let mut started = 0;
        match self {
            Self::Arrivals { lifetimes, load, one_hot_node, seconds, crashes } => {
                let cpus: u32 = cluster.nodes.iter().map(|node| node.machine.cpus).sum();
                let gap = lifetimes.mean() / load / f64::from(cpus);
                let (mut next, mut crashed) = (0.0, 0);
                while cluster.now() < seconds {
                    while next < cluster.now() + STEP {
                        next -= gap * (1.0 - rng.unit()).ln();
                        let home = if one_hot_node { 0 } else { rng.below_u32(nodes) };
                        let program = Program::computing(lifetimes.quantile(rng.unit()));
                        if cluster.is_up(home) {
                            cluster.start(home, program);
                            started += 1;
                        }
                    }
                    if cluster.now() > seconds * f64::from(crashed + 1) / f64::from(crashes + 1) {
                        cluster.kill(rng.below_u32(nodes));
                        crashed += 1;
                    }
                    cluster.step();
                }
            }
            Self::Batch { tasks, parallel, work } => {
                let xargs = cluster.start(0, Program::shell());
                while cluster.totals.finished < u64::from(tasks) {
                    let limit = (cluster.totals.finished + parallel as u64).min(tasks.into());
                    for _ in started..limit {
                        cluster.fork(xargs, Program::computing(work));
                    }
                    started = limit;
                    cluster.step();
                }
                assert_eq!(cluster.node_of(xargs), Some(0), "xargs has left its home");
            }
            Self::Epochs { epochs, workers, program } => {
                let trainer = cluster.start(0, Program::shell());
                for _ in 0..epochs {
                    (0..workers).for_each(|_| _ = cluster.fork(trainer, program));
                    started += u64::from(workers);
                    while cluster.totals.finished < started {
                        cluster.step();
                    }
                }
            }
            Self::Build { files, parallel } => started = build(cluster, rng, files, parallel),
        }
        started
    }
}

/// Starts the compilers of a build as earlier ones finish, and returns their number.
fn build(cluster: &mut Cluster, rng: &mut Rng, files: u32, parallel: usize) -> u64 {
    let (make, (low, high)) = (cluster.start(0, Program::shell()), COMPILERS);
    for started in 0..u64::from(files) {
        while started >= cluster.totals.finished + parallel as u64 {
            cluster.step();
        }
        cluster.place(make, Program::computing(low * (high / low).powf(rng.unit())));
    }
    files.into()
}
