//! Builds, a pool, queued jobs of two users, a checkpointed job and PostgreSQL on a mirror run
//! together on unlike CPUs, while one node after another is drained, cut off or powered off.
//!
//! Only work with state on a lost node may fail, nothing may run twice, all results must equal
//! those of an undisturbed run, and nothing may leak.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{ensure, Context, Result};

use crate::given::Stopwatch;
use crate::place;
use crate::support::builds::Trap;
use crate::support::checks;
use crate::support::cluster::Cluster;
use crate::support::counters::in_time;
use crate::support::postgres::database::{self, Database};
use crate::support::scenario::{long, Scenario};
use crate::support::soak::batch::{Batch, End, Program};
use crate::support::soak::plan::{Fault, Kind, Plan, Round};
use crate::support::soak::queued::{self, Sweep};
use crate::support::soak::saved::Saved;
use crate::support::soak::usage::{Since, Usage};
use crate::ui::{self, Step};

pub(crate) const SHORT: Scenario =
    prepared(long("soak-short", |it| run(it, |db| rounds(db, Duration::ZERO))));
pub(crate) const LONG: Scenario =
    prepared(long("soak", |it| run(it, |db| rounds(db, Duration::from_secs(30 * 60)))));

/// The node of the database's clients.
const CLIENT_NODE: usize = 3;

const BUILDS: &str = "builds";
const BATCHES: &str = "batches of the pool";
const QUEUED: &str = "queued jobs";
const COMPILER_LOST: &str = "builds that have outlasted a lost compiler";
const WORKER_LOST: &str = "pools that have lost a worker";
const WORKER_DRAINED: &str = "pools that have outlasted the drain of a worker";
const POOL_SPARED: &str = "pools that have outlasted the loss of another node";
const JOB_DRAINED: &str = "drains of the checkpointed job";
const JOB_RESTORED: &str = "restores of the checkpointed job";
const SERVICE_DRAINED: &str = "drains of the service";
const FAILOVERS: &str = "failovers of the service";
/// A soak without one of these has missed its purpose. The first round provides for all of them.
const REQUIRED: [&str; 11] = [
    BUILDS,
    BATCHES,
    QUEUED,
    COMPILER_LOST,
    WORKER_LOST,
    WORKER_DRAINED,
    POOL_SPARED,
    JOB_DRAINED,
    JOB_RESTORED,
    SERVICE_DRAINED,
    FAILOVERS,
];

const fn prepared(scenario: Scenario) -> Scenario {
    scenario.prepared_by(database::prepare)
}

/// Runs `play` while the service exists, and checks that all of it leaves nothing behind.
fn run(cluster: &mut Cluster, play: fn(&mut Database<'_>) -> Result<()>) -> Result<()> {
    let mut before = Vec::new();
    for node in 1..=cluster.len() {
        for scripts in ["qemu-testbed/scenario/soak", "qemu-testbed/scenario/software"] {
            cluster.push(node, &place::repo().join(scripts), "/var/tmp")?;
        }
        queued::add_colleague(cluster, node)?;
        before.push(Usage::of(cluster, node)?);
    }
    let survivor = Plan::new(cluster.seed()).survivor;
    let first_daemon = daemon(cluster, survivor)?;
    // This also syncs the scripts, and ends by looking up every acknowledged transaction.
    database::survives(cluster, "service apply --on node1", &[("soak", play)])?;
    // The nodes have had different roles, so one run should show the leaks of all.
    let mut leaks = Vec::new();
    for (node, usage) in (1..).zip(before) {
        if let Err(error) = usage.is_regained(cluster, node, Since::Start) {
            leaks.push(format!("{error:#}"));
        }
        cluster.sh(node, "rm -rf /home/user/soak-*")?;
        queued::remove_colleague(cluster, node)?;
    }
    ensure!(leaks.is_empty(), "{}", leaks.join("\n"));
    is_same_daemon(cluster, survivor, &first_daemon)
}

/// Identifies the present process of a node's daemon.
fn daemon(cluster: &Cluster, node: usize) -> Result<String> {
    cluster.sh(node, "systemctl show -P InvocationID holond")
}

/// A daemon that has crashed has also lost its leaks.
fn is_same_daemon(cluster: &Cluster, node: usize, known: &str) -> Result<()> {
    ensure!(daemon(cluster, node)? == known, "holond has been restarted on node{node}");
    Ok(())
}

/// Plays the first round, and begins further ones until `duration` has passed.
fn rounds(db: &mut Database<'_>, duration: Duration) -> Result<()> {
    let (mut plan, mut watch) = (Plan::new(db.cluster.seed()), Stopwatch::start());
    let survivor = plan.survivor;
    ui::note(format!("seed {}: node{survivor} never loses power", db.cluster.seed()));
    let mut soak = Soak::new(db)?;
    soak.round(1, &plan.first)?;
    if !duration.is_zero() {
        soak.move_service(3 - survivor)?;
        let warm = Usage::at_rest(soak.db.cluster, survivor)?;
        for number in 2.. {
            soak.round(number, &plan.next_round())?;
            ui::note(format!("node{survivor} has {}", Usage::of(soak.db.cluster, survivor)?));
            if watch.elapsed() >= duration {
                break;
            }
        }
        soak.move_service(3 - survivor)?;
        warm.is_regained(soak.db.cluster, survivor, Since::FirstRound)?;
    }
    soak.finish()
}

struct Soak<'a, 'b> {
    db: &'a mut Database<'b>,
    build: Program,
    pool: Program,
    /// The [`daemon`] of each node since its last boot.
    daemons: Vec<String>,
    /// What the loads have done and met.
    tally: BTreeMap<&'static str, usize>,
}

impl<'a, 'b> Soak<'a, 'b> {
    fn new(db: &'a mut Database<'b>) -> Result<Self> {
        let build = Program::new(db.cluster, "sh build.sh", "")?;
        let pool = Program::new(db.cluster, "python3 -S pool.py", "light")?;
        let daemons = (1..=3).map(|node| daemon(db.cluster, node)).collect::<Result<_>>()?;
        Ok(Self { db, build, pool, daemons, tally: BTreeMap::new() })
    }

    fn count(&mut self, what: &'static str, number: impl Into<usize>) {
        *self.tally.entry(what).or_default() += number.into();
    }

    fn finish(self) -> Result<()> {
        for what in REQUIRED {
            let number = self.tally.get(what).copied().unwrap_or(0);
            ui::note(format!("{number} {what}"));
            ensure!(number > 0, "there were no {what}");
        }
        let mut daemons = (1..).zip(&self.daemons);
        daemons.try_for_each(|(node, known)| is_same_daemon(self.db.cluster, node, known))
    }

    fn round(&mut self, number: usize, round: &Round) -> Result<()> {
        let Round { origin, faults } = *round;
        let list = faults.map(|fault| format!("\n  {fault}")).concat();
        ui::note(format!("round {number}, with a checkpointed job from node{origin}:{list}"));
        let mut saved = Saved::start(self.db.cluster, origin, number)?;
        for fault in &faults {
            let what = format!("round {number}: {fault}");
            let step = Step::start(&what);
            self.play(fault, &mut saved).context(what)?;
            step.done();
        }
        saved.finish(self.db.cluster)
    }

    fn move_service(&self, to: usize) -> Result<()> {
        if self.db.nodes()?.0 != to {
            self.db.clusterctl(&format!("job move postgresql --to node{to}"))?;
            self.db.settles()?;
        }
        Ok(())
    }

    /// Causes a fault, waits until all loads work without the node, and brings that back.
    fn play(&mut self, fault: &Fault, saved: &mut Saved) -> Result<()> {
        let is_loss = fault.kind.is_loss();
        if fault.is_aimed && fault.node != CLIENT_NODE {
            self.move_service(fault.node)?;
        }
        let is_job_hit = saved.prepare(self.db.cluster, fault)?;
        let (service, instances) = (self.db.row()?, self.db.instances());
        let is_service_hit = service["home"] == format!("node{}", fault.node);
        is_same_daemon(self.db.cluster, fault.node, &self.daemons[fault.node - 1])?;
        let batches = self.start_batches(fault)?;
        let sweeps = Sweep::start_both(self.db.cluster, fault)?;

        let mut counts = Vec::new();
        let mut strike = |db: &mut Database<'_>| {
            cause(db, fault)?;
            // A result from before this moment does not show that a job works without the node.
            for batch in batches.iter().filter(|it| it.home != fault.node) {
                counts.push((batch, batch.count(db.cluster)?));
            }
            anyhow::Ok(())
        };
        if is_service_hit && is_loss {
            self.db.fails_over(strike)?;
        } else {
            strike(self.db)?;
        }
        if fault.node != CLIENT_NODE || fault.kind == Kind::Drain {
            self.db.writes()?;
        }
        saved.outlasts(self.db.cluster, fault, is_job_hit)?;
        counts.into_iter().try_for_each(|(batch, it)| batch.goes_beyond(self.db.cluster, it))?;

        // The return of a drained node matters only to its own jobs. Others could begin a further
        // build meanwhile, which takes minutes.
        let is_done = |batch: &&Batch| fault.kind == Kind::Drain && batch.home != fault.node;
        let (done, rest): (Vec<&Batch>, Vec<&Batch>) = batches.iter().partition(is_done);
        done.iter().try_for_each(|batch| batch.stop(self.db.cluster, fault))?;
        self.repair(fault)?;
        rest.iter().try_for_each(|batch| batch.stop(self.db.cluster, fault))?;
        self.db.settles()?;
        self.db.writes()?;
        let (row, failovers) = (self.db.row()?, usize::from(is_service_hit && is_loss));
        let is_untouched = failovers > 0 || row["restarts"] == service["restarts"];
        let is_expected = is_untouched && self.db.instances() == instances + failovers;
        ensure!(is_expected, "the service was restarted without need: {service}\n{row}");
        self.count(if is_loss { FAILOVERS } else { SERVICE_DRAINED }, is_service_hit);
        self.count(if is_loss { JOB_RESTORED } else { JOB_DRAINED }, is_job_hit);
        self.finish_batches(fault, &batches)?;
        for sweep in sweeps {
            self.count(QUEUED, sweep.finish(self.db.cluster, fault)?);
        }
        checks::consoles(self.db.cluster)
    }

    /// Starts a build and a pool, and returns when a compiler runs on the node of the fault.
    fn start_batches(&self, fault: &Fault) -> Result<[Batch; 2]> {
        let cluster = &*self.db.cluster;
        let mode = if fault.is_busy { "busy" } else { "light" };
        let pool = self.pool.start(cluster, fault.pool_home, mode)?;
        pool.place_workers(cluster, fault)?;
        let is_trapped = fault.kind == Kind::PowerOff && fault.build_home != fault.node;
        let trap = is_trapped.then(|| Trap::set(cluster, fault.node)).transpose()?;
        let build = self.build.start(cluster, fault.build_home, "")?;
        match trap {
            Some(trap) => trap.has_caught_a_compiler()?,
            None => {
                cluster.sh(fault.node, &in_time("until pgrep -x cc1; do sleep 0.2; done"))?;
            }
        }
        Ok([build, pool])
    }

    fn finish_batches(&mut self, fault: &Fault, [build, pool]: &[Batch; 2]) -> Result<()> {
        let (build_end, builds) = build.finish(self.db.cluster, fault)?;
        let (pool_end, batches) = pool.finish(self.db.cluster, fault)?;
        ui::note(format!("{builds} builds: {build_end:?}; {batches} batches: {pool_end:?}"));
        self.count(BUILDS, builds);
        self.count(BATCHES, batches);
        if fault.kind.is_loss() {
            let events = build.events(self.db.cluster)?;
            let was_repeated = events.iter().any(|event| event["type"] == "placed-again");
            self.count(COMPILER_LOST, was_repeated && build_end == End::Complete);
            self.count(WORKER_LOST, pool_end == End::ProcessLost);
            self.count(POOL_SPARED, pool_end == End::Complete);
        } else {
            self.count(WORKER_DRAINED, fault.worker_node == fault.node);
        }
        Ok(())
    }

    fn repair(&mut self, fault: &Fault) -> Result<()> {
        let node = fault.node;
        if fault.kind == Kind::Cut {
            self.db.isolate(node, false)?;
            (1..=3).try_for_each(|it| self.db.cluster.sees_up(it, 3))?;
        }
        if fault.kind.cuts_power() {
            self.db.cluster.boot(node)?;
            self.daemons[node - 1] = daemon(self.db.cluster, node)?;
            if node == CLIENT_NODE {
                self.db.start_clients()?;
            }
        }
        if !fault.kind.is_loss() {
            self.db.clusterctl(&format!("uncordon node{node}"))?;
        }
        Ok(())
    }
}

/// Causes a fault, and waits until the node is empty, or the others have noticed that it is gone.
fn cause(db: &mut Database<'_>, fault: &Fault) -> Result<()> {
    match fault.kind {
        Kind::Cut => db.isolate(fault.node, true)?,
        Kind::PowerOff => db.cluster.kill(fault.node)?,
        Kind::Drain | Kind::Maintenance => {
            // A build cannot leave its home at every moment. On a busy host, moving the service and
            // the checkpointed job alone takes five minutes.
            let line = format!("clusterctl drain node{} --deadline 20m", fault.node);
            db.cluster.sh(fault.observer(), &line)?;
        }
    }
    if fault.kind == Kind::Maintenance {
        // A shutdown would sync the users' files too.
        db.cluster.sh(fault.node, "sync")?;
        db.cluster.kill(fault.node)?;
    }
    if fault.kind != Kind::Drain {
        let mut others = (1..=3).filter(|node| *node != fault.node);
        others.try_for_each(|node| db.cluster.sees_up(node, 2))?;
    }
    Ok(())
}
