//! Runs scenarios on guests. Scenarios that need the same kind of cluster share one, which is
//! replaced after a failure and checked for kernel warnings and leaks before it is taken down.

use std::collections::VecDeque;
use std::path::Path;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{anyhow, Context, Result};

use super::select::SOAK;
use super::Tally;
use crate::cli;
use crate::given::Stopwatch;
use crate::image::{self, Kernel};
use crate::instance::control::{Balance, Encryption};
use crate::instance::up::{self, Payload, Size, Spec};
use crate::instance::{ready, reuse};
use crate::scenario::order::{self, ENCRYPTED, MIXED, PLAIN, WIDE};
use crate::support::cluster::Cluster;
use crate::support::scenario::Scenario;
use crate::support::{balancer, checks, cpus, evidence, soak};
use crate::ui;

/// A scenario that takes longer is considered hung, and its guests are powered off to end it.
const SCENARIO_MAX: Duration = Duration::from_secs(20 * 60);
/// The same for the debug kernel, for `--soak`, and for the scenarios outside the full set.
const SCENARIO_MAX_SLOW: Duration = Duration::from_secs(90 * 60);
/// How often the watchdog reads its clock.
const POLL: Duration = Duration::from_secs(1);
/// A scenario's pass is recorded only once its cluster has been found clean. A resumable run does
/// that check after this long, which bounds what an interruption loses.
const CHECKPOINT: Duration = Duration::from_secs(15 * 60);
pub(super) const SIZE: Size = Size::USUAL;
const UP: &str = "cluster-up";
const CLEAN: &str = "guests-clean";
/// The first and the last test on every cluster.
pub(super) const IMPLIED: [&str; 2] = [UP, CLEAN];

fn all() -> impl Iterator<Item = &'static Scenario> {
    order::unencrypted().chain(WIDE).chain(MIXED).chain(ENCRYPTED).chain(PLAIN)
}

/// The names of all scenarios.
pub(super) fn names() -> impl Iterator<Item = &'static str> {
    all().map(|scenario| scenario.name)
}

/// The names of the scenarios that CI runs.
pub(super) fn quick() -> impl Iterator<Item = &'static str> {
    all().filter(|scenario| scenario.quick).map(|scenario| scenario.name)
}

/// Scenarios that can share a cluster.
struct Group {
    spec: Spec,
    scenarios: VecDeque<&'static Scenario>,
}

/// All scenarios, by the kind of cluster that they need.
fn groups(seed: u64) -> [Group; 5] {
    let (payload, encryption) = (Payload::LastBuild, Encryption::Plain);
    let usual = Spec { size: SIZE, seed, payload, encryption, balance: Balance::Asked };
    // Under emulation, the debug kernel cannot bring up more than ten CPUs in time.
    let nodes = if image::kernel() == Kernel::Debug { 2 } else { SIZE.nodes };
    let wide = Spec { size: Size { nodes, wide: Some(1), ..SIZE }, ..usual };
    let mixed = Spec { size: Size { models: cpus::MODELS, ..SIZE }, ..usual };
    let sealed = Spec { encryption: Encryption::Wireguard, ..usual };
    let plain = Spec { size: Size { mem_mb: 1536, ..SIZE }, payload: Payload::Plain, ..usual };
    [
        Group { spec: usual, scenarios: order::unencrypted().collect() },
        Group { spec: wide, scenarios: WIDE.iter().collect() },
        Group { spec: mixed, scenarios: MIXED.iter().collect() },
        Group { spec: sealed, scenarios: ENCRYPTED.iter().collect() },
        Group { spec: plain, scenarios: PLAIN.iter().collect() },
    ]
}

/// The scenarios that have to run, and what to do with their clusters.
pub(super) struct Plan {
    groups: Vec<Group>,
    reuse: bool,
    /// Stop at the first failure, and leave the last cluster running.
    keep: bool,
    is_resumable: bool,
}

impl Plan {
    /// Plans one round per seed, without the scenarios that already have a result.
    pub(super) fn new(args: &cli::Test, names: &[&str], tally: &Tally) -> Self {
        let seeds = (0..args.repeat).map(|round| args.seed.wrapping_add(round.into()));
        let pending = seeds.flat_map(groups).filter_map(|mut group| {
            let seed = Some(group.spec.seed);
            group
                .scenarios
                .retain(|one| names.contains(&one.name) && tally.is_pending(one.name, seed));
            (!group.scenarios.is_empty()).then_some(group)
        });
        Self {
            groups: pending.collect(),
            reuse: args.reuse,
            keep: args.keep || args.reuse,
            is_resumable: args.resumes(),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.groups.is_empty()
    }

    pub(super) fn run(mut self, dir: &Path, tally: &mut Tally) -> Result<()> {
        let mut kept = None;
        for mut group in std::mem::take(&mut self.groups) {
            while !group.scenarios.is_empty() && tally.may_continue() {
                kept = None;
                let spec = Spec { balance: group.scenarios[0].balance, ..group.spec };
                let Some(mut cluster) = self.start(dir, spec, tally)? else { break };
                let passed = self.run_on(dir, &mut cluster, &mut group, tally)?;
                if !passed {
                    evidence::save(Some(&cluster), dir);
                }
                if !self.keep {
                    cluster.down()?;
                    continue;
                }
                if !passed {
                    tally.stop();
                }
                kept = Some((cluster, passed));
            }
            tally.leave_out(group.scenarios.len());
        }
        kept.map_or(Ok(()), |(cluster, passed)| leave_running(cluster, passed))
    }

    /// Provides a cluster. If that fails, it counts as a failed test.
    fn start(&self, dir: &Path, spec: Spec, tally: &mut Tally) -> Result<Option<Cluster>> {
        let started = Instant::now();
        let start = || {
            let running = if self.reuse { reuse::running(dir, spec)? } else { None };
            let mut cluster = running.map_or_else(|| Cluster::up_with(dir, spec), Cluster::of)?;
            if self.keep {
                // The cluster then also survives Ctrl-C, so that a hang can be inspected.
                cluster.instance().detach()?;
            }
            // A warning from before the first scenario must not be blamed on a scenario.
            checks::consoles(&mut cluster)?;
            Ok(cluster)
        };
        let (cluster, result) = match start() {
            Ok(cluster) => (Some(cluster), Ok(())),
            Err(error) => (None, Err(error)),
        };
        if cluster.is_none() && self.keep {
            tally.stop();
        }
        tally.note(UP, Some(spec.seed), started, result)?;
        Ok(cluster)
    }

    /// Runs scenarios of the group until one fails or it is time to stop. Returns whether they all
    /// passed and the cluster is clean.
    fn run_on(
        &self,
        dir: &Path,
        cluster: &mut Cluster,
        group: &mut Group,
        tally: &mut Tally,
    ) -> Result<bool> {
        let (began, Spec { seed, payload, .. }) = (Instant::now(), group.spec);
        let mut note = |tally: &mut Tally, name, run: &dyn Fn(&mut Cluster) -> Result<()>| {
            let started = Instant::now();
            let result = run(cluster);
            let passed = result.is_ok();
            tally.note(name, Some(seed), started, result).map(|()| passed)
        };
        while let Some(scenario) = group.scenarios.pop_front() {
            if !note(tally, scenario.name, &|cluster| watched(dir, cluster, scenario))? {
                return Ok(false);
            }
            if !tally.may_continue() || (self.is_resumable && began.elapsed() > CHECKPOINT) {
                break;
            }
        }
        // Plain machines have no module left to unload.
        let check = if payload == Payload::Plain { checks::consoles } else { checks::clean };
        let is_clean = note(tally, CLEAN, &check)?;
        tally.save()?;
        Ok(is_clean)
    }
}

fn leave_running(mut cluster: Cluster, passed: bool) -> Result<()> {
    if cluster.instance().status().is_err() {
        // The watchdog has taken it down.
        return Ok(());
    }
    if passed {
        // The check for leaks has unloaded the module.
        ready::start_daemons(cluster.instance())?;
    }
    ui::note("the cluster is still running; `cargo testbed down` stops it");
    Ok(())
}

/// Runs a scenario, and powers the guests off if it hangs.
fn watched(dir: &Path, cluster: &mut Cluster, scenario: &Scenario) -> Result<()> {
    (scenario.prepare)()?;
    // A scenario gets the same link faults whatever ran before it.
    let seed = cluster.seed();
    cluster.instance().reseed(seed)?;
    let (end, ended) = mpsc::channel::<()>();
    let dir = dir.to_owned();
    let is_slow =
        image::kernel() == Kernel::Debug || SOAK.contains(&scenario.name) || soak::is_on();
    let limit = if is_slow { SCENARIO_MAX_SLOW } else { SCENARIO_MAX };
    let watchdog = thread::spawn(move || {
        let mut watch = Stopwatch::start();
        let mut late = false;
        while !late && ended.recv_timeout(POLL) == Err(RecvTimeoutError::Timeout) {
            late = watch.elapsed() > limit;
        }
        if late {
            let _ = up::down(&dir);
        }
        late
    });
    let result =
        balancer::configure(cluster, scenario.balance).and_then(|()| (scenario.run)(cluster));
    drop(end);
    if watchdog.join().unwrap_or(false) {
        let minutes = limit.as_secs() / 60;
        let error = result.err().unwrap_or_else(|| anyhow!("it finished too late"));
        return Err(error).context(format!("powered off after hanging for {minutes} minutes"));
    }
    result
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::cli::{Cli, Command};
    use crate::test::tally::History;

    #[test]
    fn each_round_has_the_next_seed_and_only_the_clusters_that_it_needs() {
        let cli = Cli::parse_from(["testbed", "test", "--repeat", "2", "--seed", "7"]);
        let Command::Test(args) = cli.command else { panic!("{cli:?}") };
        let tally = Tally::new(None, History::Mention, &[], None).expect("started");
        let plan = Plan::new(&args, &["unit", "drain", "reboot", "wireguard"], &tally);
        let groups = plan.groups.iter().map(|group| (group.spec.seed, group.scenarios.len()));
        assert_eq!(groups.collect::<Vec<_>>(), [(7, 2), (7, 1), (8, 2), (8, 1)]);
    }
}
