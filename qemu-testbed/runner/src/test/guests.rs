//! Runs scenarios on guests. Scenarios that need the same kind of cluster share one, which is
//! replaced after a failure and checked for kernel warnings and leaks before it is taken down.

use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{anyhow, Context, Result};

use super::results::Record;
use super::select::{runs_with, SOAK};
use super::tally::{announce, Tally};
use super::{configuration, shards};
use crate::cli;
use crate::given::Stopwatch;
use crate::image::template::Shape;
use crate::image::{self, Kernel};
use crate::instance::client::Instance;
use crate::instance::control::{Balance, Encryption};
use crate::instance::up::{self, Payload, Size, Spec};
use crate::instance::{ready, reuse, unlike};
use crate::scenario::order::{self, ENCRYPTED, MIXED, PLAIN, SMALL_TRIO, TRIO, WIDE};
use crate::support::cluster::Cluster;
use crate::support::scenario::Scenario;
use crate::support::{balancer, checks, cpus, evidence, programs, soak};
use crate::ui;

/// A scenario that takes longer is considered hung, and its guests are powered off to end it.
const SCENARIO_MAX: Duration = Duration::from_secs(20 * 60);
/// The same for the debug kernel, for `--soak`, and for the scenarios outside the full set.
const SCENARIO_MAX_SLOW: Duration = Duration::from_secs(90 * 60);
/// How often the watchdog reads its clock.
const POLL: Duration = Duration::from_secs(1);
const SIZE: Size = Size::USUAL;
const UP: &str = "cluster-up";
const CLEAN: &str = "guests-clean";
/// The first and the last test on every cluster.
pub(super) const IMPLIED: [&str; 2] = [UP, CLEAN];

/// The prefixes of the scenarios about memory, bad input and many kinds of kernel object. Slab
/// debugging slows the guests down, so without `--soak` only these and the quick set have it.
const DEBUGGED: &[&str] = &[
    "swap-",
    "memory-",
    "threads-",
    "far-memory",
    "pressure",
    "limits-out-of-memory",
    "bad-input",
    "load-killed",
    "attacker",
    "files-attacker",
    "impostor",
    "wireguard",
    "balance-families",
    "checkpoint-file-kinds",
];

fn wants_slab_debug(scenario: &Scenario) -> bool {
    scenario.quick || soak::is_on() || DEBUGGED.iter().any(|it| scenario.name.starts_with(it))
}

fn all() -> impl Iterator<Item = &'static Scenario> {
    groups(1).into_iter().flat_map(|group| group.scenarios)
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
fn groups(seed: u64) -> [Group; 8] {
    let (payload, encryption, balance) = (Payload::LastBuild, Encryption::Plain, Balance::All);
    let usual = Spec { size: SIZE, seed, payload, encryption, balance, are_unlike: true };
    // Under emulation, the debug kernel cannot bring up more than ten CPUs in time.
    let nodes = if image::kernel() == Kernel::Debug { 2 } else { SIZE.nodes };
    let wide = Spec { size: Size { nodes, wide: Some(1), ..SIZE }, ..usual };
    let mixed = Spec { size: Size { models: cpus::MODELS, ..SIZE }, ..usual };
    let small_trio = Spec { size: Size { models: cpus::TRIO, ..SIZE }, ..usual };
    let trio = Spec { size: Size { wide: Some(cpus::LAPTOP), ..small_trio.size }, ..usual };
    let sealed = Spec { encryption: Encryption::Wireguard, ..usual };
    let plain = Spec { size: Size { mem_mb: 1536, ..SIZE }, payload: Payload::Plain, ..usual };
    let roomy = Spec { size: Size { mem_mb: programs::MEM_MB, ..SIZE }, ..usual };
    let (with_programs, others) = order::unencrypted().partition(|it| it.has_programs);
    [
        Group { spec: usual, scenarios: others },
        Group { spec: roomy, scenarios: with_programs },
        Group { spec: wide, scenarios: WIDE.iter().collect() },
        Group { spec: mixed, scenarios: MIXED.iter().collect() },
        Group { spec: trio, scenarios: TRIO.iter().collect() },
        Group { spec: small_trio, scenarios: SMALL_TRIO.iter().collect() },
        Group { spec: sealed, scenarios: ENCRYPTED.iter().collect() },
        Group { spec: plain, scenarios: PLAIN.iter().collect() },
    ]
}

impl Group {
    /// The scenarios that get slab debugging, if it is allowed, and the others. Only the first are
    /// sure to get a host thread for each CPU, which exposes more races.
    fn by_debugging(self, is_allowed: bool) -> [Self; 2] {
        let (debugged, others) =
            self.scenarios.into_iter().partition(|it| is_allowed && wants_slab_debug(it));
        let group = |has_slab_debug: bool, scenarios| {
            let size = Size { has_slab_debug, may_share_thread: !has_slab_debug, ..self.spec.size };
            Self { spec: Spec { size, ..self.spec }, scenarios }
        };
        [group(true, debugged), group(false, others)]
    }

    /// Splits it into groups that each take about as long as that many shards.
    fn parts(mut self, shards: u32) -> Result<Vec<Self>> {
        let names = Vec::from_iter(self.scenarios.iter().map(|scenario| scenario.name));
        let part = |names: Vec<_>| Self {
            spec: self.spec,
            scenarios: self.scenarios.drain(..names.len()).collect(),
        };
        Ok(shards::split(&names, shards)?.into_iter().map(part).collect())
    }
}

/// The scenarios that have to run, and what to do with their clusters.
pub(super) struct Plan {
    /// The groups that no cluster has taken yet.
    groups: Mutex<VecDeque<Group>>,
    clusters: u8,
    reuse: bool,
    /// Stop at the first failure, and leave the last cluster running.
    keep: bool,
}

/// The tally, as the threads of the clusters share it.
type Shared<'a> = Mutex<&'a mut Tally>;

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Plan {
    /// Plans one round per seed, without the scenarios that already have a result.
    pub(super) fn new(args: &cli::Test, names: &[&str], tally: &Tally) -> Result<Self> {
        // Each part boots a cluster and unpacks its programs again, so longer parts save time. Only
        // a full run without a budget still has enough of them to keep all clusters busy.
        let shards_per_part = if args.all && args.budget.is_none() { 2 } else { 1 };
        let mut pending = VecDeque::new();
        let split = |group: Group| group.by_debugging(image::has_slab_debug());
        for mut group in args.seeds().flat_map(groups).flat_map(split) {
            let seed = group.spec.seed;
            group.scenarios.retain(|Scenario { name, .. }| {
                names.contains(name)
                    && runs_with(args, name, seed)
                    && tally.is_pending(name, Some(seed))
            });
            // A pass is recorded only once its cluster has been found clean, so short groups bound
            // what an interruption loses. They also give each of several clusters its share.
            if args.resumes() || args.clusters() > 1 {
                pending.extend(group.parts(shards_per_part)?);
            } else if !group.scenarios.is_empty() {
                pending.push_back(group);
            }
        }
        Ok(Self {
            groups: Mutex::new(pending),
            clusters: args.clusters(),
            reuse: args.reuse,
            keep: args.keep || args.reuse,
        })
    }

    pub(super) fn is_empty(&self) -> bool {
        lock(&self.groups).is_empty()
    }

    /// The template that the first cluster needs, unless that has plain machines.
    pub(super) fn first_shape(&self) -> Option<Shape> {
        let Spec { size, payload, .. } = lock(&self.groups).front()?.spec;
        (payload != Payload::Plain).then(|| size.shape())
    }

    /// The first cluster has the directory `dir`, and the others `dir-2` and so on.
    pub(super) fn run(self, dir: &Path, tally: &mut Tally) -> Result<()> {
        let tally = Mutex::new(tally);
        let work = |dir: &Path| self.work(dir, &tally).inspect_err(|_| lock(&tally).stop());
        thread::scope(|scope| {
            let spawn = |number| scope.spawn(move || work(&numbered(dir, number)));
            let others = Vec::from_iter((2..=self.clusters).map(spawn));
            work(dir)?;
            let panicked = |_| Err(anyhow!("the thread of a cluster panicked"));
            others.into_iter().try_for_each(|other| other.join().unwrap_or_else(panicked))
        })
    }

    fn next_group(&self) -> Option<Group> {
        lock(&self.groups).pop_front()
    }

    /// Takes groups until none is left, with one cluster at a time.
    fn work(&self, dir: &Path, tally: &Shared) -> Result<()> {
        let mut kept = None;
        while let Some(mut group) = self.next_group() {
            while !group.scenarios.is_empty() && lock(tally).may_continue() {
                kept = None;
                let Scenario { name, are_unlike, .. } = *group.scenarios[0];
                let spec = Spec { balance: configuration::of(name), are_unlike, ..group.spec };
                let Some(mut cluster) = self.start(dir, spec, tally)? else { break };
                let records = run_on(dir, &mut cluster, &mut group, self.clusters, tally);
                let passed = records.iter().all(|record| record.failures.is_empty());
                lock(tally).confirm(records)?;
                if !passed {
                    evidence::save(Some(&cluster), dir);
                }
                if !self.keep {
                    cluster.down()?;
                    continue;
                }
                if !passed {
                    lock(tally).stop();
                }
                kept = Some((cluster, passed));
            }
            lock(tally).leave_out(group.scenarios.len());
        }
        kept.map_or(Ok(()), |(cluster, passed)| leave_running(cluster, passed))
    }

    /// Provides a cluster. If that fails, it counts as a failed test.
    fn start(&self, dir: &Path, spec: Spec, tally: &Shared) -> Result<Option<Cluster>> {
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
        if cluster.is_none() {
            evidence::save(None, dir);
        }
        let mut tally = lock(tally);
        if cluster.is_none() && self.keep {
            tally.stop();
        }
        tally.note(UP, Some(spec.seed), started, result)?;
        Ok(cluster)
    }
}

fn numbered(dir: &Path, number: u8) -> PathBuf {
    let mut name = dir.file_name().unwrap_or_default().to_owned();
    name.push(format!("-{number}"));
    dir.with_file_name(name)
}

/// Runs scenarios of the group until one fails or it is time to stop. If none has failed, it also
/// checks that the cluster is clean. After a kernel warning or a leak, the passes are dropped,
/// because any of those scenarios may have caused it.
fn run_on(
    dir: &Path,
    cluster: &mut Cluster,
    group: &mut Group,
    clusters: u8,
    tally: &Shared,
) -> Vec<Record> {
    let Spec { seed, payload, .. } = group.spec;
    let mut records = Vec::new();
    while let Some(scenario) = group.scenarios.pop_front() {
        let limit = time_limit(scenario.name, clusters);
        // The build of a scenario's inputs does not count towards its duration.
        let prepared = (scenario.prepare)();
        let started = Instant::now();
        let result = prepared.and_then(|()| watched(dir, cluster, scenario, limit));
        let passed = result.is_ok();
        if !passed && checks::consoles(cluster).is_err() {
            records.clear();
        }
        records.push(announce(scenario.name, Some(seed), started, result));
        if !passed {
            return records;
        }
        if !lock(tally).may_continue() {
            break;
        }
    }
    // Plain machines have no module left to unload.
    let check = if payload == Payload::Plain { checks::consoles } else { checks::clean };
    let started = Instant::now();
    let result = check(cluster);
    if result.is_err() {
        records.clear();
    }
    records.push(announce(CLEAN, Some(seed), started, result));
    records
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

/// When a scenario counts as hung. Clusters that run side by side share the host's cores.
fn time_limit(name: &str, clusters: u8) -> Duration {
    let is_slow = image::kernel() == Kernel::Debug || SOAK.contains(&name) || soak::is_on();
    let alone = if is_slow { SCENARIO_MAX_SLOW } else { SCENARIO_MAX };
    alone * u32::from(clusters)
}

/// Runs a scenario, and powers the guests off if it hangs.
fn watched(dir: &Path, cluster: &mut Cluster, scenario: &Scenario, limit: Duration) -> Result<()> {
    // A scenario gets the same link faults whatever ran before it.
    let seed = cluster.seed();
    cluster.instance().reseed(seed)?;
    let (end, ended) = mpsc::channel::<()>();
    let dir = dir.to_owned();
    let watchdog = thread::spawn(move || {
        let mut watch = Stopwatch::start();
        let mut late = false;
        while !late && ended.recv_timeout(POLL) == Err(RecvTimeoutError::Timeout) {
            late = watch.elapsed() > limit;
        }
        if late {
            // Once the guests are off, nobody can read their journals.
            if let Ok(cluster) = Instance::open(&dir).and_then(Cluster::of) {
                evidence::save(Some(&cluster), &dir);
            }
            let _ = up::down(&dir);
        }
        late
    });
    let result = unlike::configure(cluster.instance(), scenario.are_unlike)
        .and_then(|()| balancer::configure(cluster, configuration::of(scenario.name)))
        .and_then(|()| (scenario.run)(cluster));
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

    fn plan(line: &str, names: &[&str]) -> Plan {
        let cli = Cli::parse_from(format!("testbed test {line}").split_whitespace());
        let Command::Test(args) = cli.command else { panic!("{cli:?}") };
        let tally = Tally::new(None, History::Mention, &[], None).expect("started");
        Plan::new(&args, names, &tally).expect("planned")
    }

    #[test]
    fn each_round_has_the_next_seed_and_only_the_clusters_that_it_needs() {
        let plan = plan("--repeat 2 --seed 7", &["unit", "drain", "reboot", "wireguard"]);
        let groups = std::iter::from_fn(|| plan.next_group());
        let groups = groups.map(|group| (group.spec.seed, group.scenarios.len()));
        assert_eq!(groups.collect::<Vec<_>>(), [(7, 2), (7, 1), (8, 2), (8, 1)]);
    }

    #[test]
    fn each_round_of_the_full_set_has_its_own_alternative() {
        let names = ["runtime-torch-balanced", "runtime-torch-long"];
        let plan = plan("--all --repeat 2", &names);
        let groups = std::iter::from_fn(|| plan.next_group());
        let planned = groups.map(|it| (it.spec.seed, it.scenarios.len(), it.scenarios[0].name));
        assert_eq!(Vec::from_iter(planned), [(1, 1, names[0]), (2, 1, names[1])]);
    }

    #[test]
    fn the_quick_set_and_the_scenarios_about_memory_get_slab_debugging() {
        let debugged = |is_allowed| {
            let groups = groups(1).into_iter().flat_map(|it| it.by_debugging(is_allowed));
            let groups = groups.filter(|it| it.spec.size.has_slab_debug);
            Vec::from_iter(groups.flat_map(|it| it.scenarios).map(|it| it.name))
        };
        let names = debugged(true);
        assert!(quick().all(|name| names.contains(&name)) && !names.contains(&"move-counter"));
        for prefix in DEBUGGED {
            assert!(names.iter().any(|name| name.starts_with(prefix)), "{prefix}");
        }
        assert!(debugged(false).is_empty());
    }

    #[test]
    fn a_scenario_gets_more_time_beside_another_cluster() {
        assert_eq!(time_limit("upgrade-release", 2), 2 * time_limit("upgrade-release", 1));
        assert_eq!(time_limit("soak", 1), SCENARIO_MAX_SLOW);
    }

    #[test]
    fn two_clusters_share_the_full_set_in_parts() {
        let mut names = crate::test::select::full_set();
        names.retain(|name| crate::test::repetitions::is_chosen(name, 1));
        let both = plan("--all", &names);
        let parts = Vec::from_iter(std::iter::from_fn(|| both.next_group()));
        // The soak's cluster has no scenario of the full set.
        assert!(parts.len() > 2 * (groups(1).len() - 1));
        let planned = parts.iter().flat_map(|part| &part.scenarios).map(|one| one.name);
        assert_eq!(planned.collect::<Vec<_>>(), names);
        assert!(parts.len() < lock(&plan("--all --budget 30", &names).groups).len());
        assert_eq!((both.clusters, plan("--all --keep", &names).clusters), (2, 1));
        assert_eq!(numbered(Path::new("target/testbed/"), 2), Path::new("target/testbed-2"));
    }
}
