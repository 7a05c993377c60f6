//! PyTorch trains with worker processes, and Dask uses the cluster.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{ensure, Context, Result};

use crate::image::software::Software;
use crate::support::away::forced_returns;
use crate::support::balancer::forget_failures;
use crate::support::cluster::{as_user, eventually, Cluster, Process, SOON};
use crate::support::programs::{listed, with_programs, Package};
use crate::support::runtimes::{drain_and_return, program, run_at, Disturb, Job, Program};
use crate::support::scenario::{long, Scenario};
use crate::support::{scripts, soak};

pub(crate) const ALL: &[Scenario] = &[
    listed(long("runtime-torch-balanced", |cluster| run(cluster, THREE_WORKERS, balanced::<0>))),
    listed(long("runtime-torch-long", |cluster| {
        let steps: Disturb = if soak::is_on() { balanced::<300> } else { balanced::<90> };
        run(cluster, THREE_WORKERS, steps)
    })),
    listed(long("runtime-torch-moved", |cluster| run(cluster, ONE_WORKER, moved))),
    listed(long("runtime-torch-drained", |cluster| run(cluster, THREE_WORKERS, drained))),
    listed(long("runtime-torch-saved", |cluster| run(cluster, THREE_WORKERS, saved))),
    listed(long("runtime-dask", dask)),
];

const THREE_WORKERS: Program = torch("/opt/torch/bin/python train.py 3 60");
/// Its epochs are short, so that workers also start and end on the other node.
const ONE_WORKER: Program = torch("/opt/torch/bin/python train.py 1 5");
/// The batches that are trained to show that all workers deliver. It exceeds what they prefetch.
const BATCHES: usize = 12;

const fn torch(command: &'static str) -> Program {
    Program { package: Some(Package::Torch), ..program("torch", command) }
}

fn run(cluster: &mut Cluster, program: Program, disturb: Disturb) -> Result<()> {
    forget_failures(cluster)?;
    run_at(cluster, 1, &[program], disturb)
}

/// Lets it work without pauses from now on, and waits for some batches.
fn trains(cluster: &Cluster, job: &Job) -> Result<()> {
    job.control(cluster, "job kill -s WINCH")?;
    let number = job.number;
    let follow = format!("timeout 360 clusterctl job logs -f -n 0 {number} 2>/dev/null");
    let line = format!(
        "[ $(grep -cEm {BATCHES} '^[0-9]+ [0-9]+$' < <({follow})) = {BATCHES} ] || \
         {{ clusterctl job logs -n 30 {number}; clusterctl ps; false; }} >&2"
    );
    cluster.sh(3, &line).map(drop)
}

/// The main process and its workers.
fn trainers(cluster: &Cluster, job: &Job) -> Result<Vec<Process>> {
    let mut all = cluster.processes(3)?;
    all.retain(|it| it.job == job.number && it.command.starts_with("/opt/torch"));
    Ok(all)
}

/// It trains for at least so many seconds on an overloaded home. The balancer learns to keep the
/// workers there, so the test moves them as it would have done before their first batch.
fn balanced<const SECONDS: u64>(
    cluster: &Cluster,
    jobs: &mut [Job],
    software: &Software,
    dir: &Path,
) -> Result<()> {
    let end = Instant::now() + Duration::from_secs(SECONDS);
    jobs[0].step("balance", |job| {
        let root = cluster.find(1, job.number, "python3 -S pace.py")?;
        cluster.sh(1, &as_user(&format!("clusterctl unpin {root}")))?;
        job.control(cluster, "job kill -s WINCH")?;
        let mut decisions = String::new();
        let waited = eventually("the balancer to keep the workers at home", 2 * SOON, || {
            decisions = cluster.sh(1, "clusterctl balance || :")?;
            Ok(decisions.contains("needs-home").then_some(()))
        });
        waited.context(decisions)?;
        let spread = scripts::script(cluster, &format!("runtime/spread.py {}", job.number))?;
        let mut moves = 0;
        eventually("the training to end", Duration::from_secs(SECONDS) + 3 * SOON, || {
            moves += cluster.sh(1, &spread)?.parse::<usize>()?;
            trains(cluster, job)?;
            Ok((moves > 0 && Instant::now() >= end).then_some(()))
        })?;
        println!("{moves} moves; returns: {:?}", forced_returns(cluster, job.number)?);
        Ok(())
    });
    jobs[0].step("output", |job| job.finish(cluster, software, dir));
    Ok(())
}

/// Descriptors that pass within the tree do not take it home.
fn moved(cluster: &Cluster, jobs: &mut [Job], software: &Software, dir: &Path) -> Result<()> {
    jobs[0].step("move", |job| {
        job.migrate(cluster)?;
        trains(cluster, job)?;
        let (all, returns) = (trainers(cluster, job)?, forced_returns(cluster, job.number)?);
        ensure!(!all.is_empty() && all.iter().all(|it| it.node == "node2"), "they are {all:?}");
        ensure!(returns.is_empty(), "it had to return home: {returns:?}");
        Ok(())
    });
    jobs[0].step("output", |job| job.finish(cluster, software, dir));
    Ok(())
}

/// It leaves and returns while its workers pass batches.
fn drained(cluster: &Cluster, jobs: &mut [Job], software: &Software, dir: &Path) -> Result<()> {
    jobs[0].control(cluster, "job kill -s WINCH")?;
    let drain = drain_and_return(cluster, jobs)?;
    jobs[0].step("training after the return", |job| trains(cluster, job));
    jobs[0].step("output", |job| job.finish(cluster, software, dir));
    ensure!(drain.success(), "the drain has ended with {drain}");
    Ok(())
}

fn saved(cluster: &Cluster, jobs: &mut [Job], software: &Software, dir: &Path) -> Result<()> {
    jobs[0].step("save and restore", |job| {
        job.save_and_restore(cluster)?;
        trains(cluster, job)
    });
    jobs[0].step("output", |job| job.finish(cluster, software, dir));
    Ok(())
}

/// Dask starts a worker thread for each CPU of the cluster.
fn dask(cluster: &mut Cluster) -> Result<()> {
    with_programs(cluster, &[Package::Dask], |cluster| {
        let node = cluster.instance().config.cpus as usize;
        let words = format!("runtime/dask_counts.py {} {node}", node * cluster.len());
        let check = scripts::installed(cluster, &words)?;
        let check = check.replace("python3 -S", &Package::Dask.bin("python"));
        let said = cluster.sh(1, &as_user(&format!("clusterctl run -- {check}")))?;
        ensure!(said == "ok", "it has printed {said:?}");
        Ok(())
    })
}
