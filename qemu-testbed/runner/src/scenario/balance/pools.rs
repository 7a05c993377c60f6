//! Processes that share semaphores and memory with others move singly.

use anyhow::{ensure, Context, Result};

use crate::support::away::forced_returns;
use crate::support::balancer::forget_failures;
use crate::support::cluster::{Cluster, PROGRAMS, SOON};
use crate::support::packages::unpack;
use crate::support::resting::Resting;
use crate::support::sample::{Share, HALF, OTHER_HALF};
use crate::support::{counters, scripts};

/// Starts cases of `semaphores.c`, and waits until it prints `word`.
pub(super) fn start_cases<'a>(
    cluster: &'a Cluster,
    cases: &str,
    word: &str,
) -> Result<Resting<'a>> {
    let script = format!("mkfifo id; echo ready; exec {PROGRAMS}/semaphores $(cat id) {cases}");
    let job = Resting::start(cluster, &script)?;
    job.says(&format!("echo {} >id", job.job), word).with_context(|| diagnostics(cluster))?;
    Ok(job)
}

fn diagnostics(cluster: &Cluster) -> String {
    let line = "clusterctl ps; clusterctl balance; clusterctl events | tail -n 20";
    cluster.sh(1, line).unwrap_or_default()
}

/// Semaphores and futexes work across nodes, and other uses of their memory take a process home.
pub(super) fn semaphores(cluster: &mut Cluster) -> Result<()> {
    let before = counters::read(cluster, 2, "tree/futex_calls")?;
    start_cases(cluster, "counter waits travels remaps", "ok")?;
    ensure!(counters::read(cluster, 2, "tree/futex_calls")? > before, "no call was counted");
    start_cases(cluster, "returns robust hammers", "ok").map(drop)
}

/// Semaphores order other mappings, and all kinds of system call can have a buffer in their memory.
pub(super) fn shared_memory(cluster: &mut Cluster) -> Result<()> {
    start_cases(cluster, "reader late-writer brief-reader futex-reader", "ok")?;
    start_cases(cluster, "inherited inherited-others", "ok")?;
    start_cases(cluster, "answered resumed", "ok").map(drop)
}

pub(super) fn multiprocessing(cluster: &mut Cluster) -> Result<()> {
    spread(cluster, HALF, &["pool-fork", "pool-spawn", "pool-forkserver"])
}

pub(super) fn executors(cluster: &mut Cluster) -> Result<()> {
    spread(cluster, OTHER_HALF, &["executor-fork", "executor-spawn", "executor-forkserver"])
}

pub(super) fn libraries(cluster: &mut Cluster) -> Result<()> {
    unpack(cluster, "python3-joblib python3-pytest python3-pytest-xdist")?;
    spread(cluster, HALF, &["joblib", "pytest"])
}

/// The balancer spreads the workers of a share of these pools, and their results are exact.
fn spread(cluster: &Cluster, share: Share, kinds: &[&str]) -> Result<()> {
    forget_failures(cluster)?;
    // Debian's packages are found only with the `site` module.
    let program = scripts::installed(cluster, "pools/spread.py")?.replace(" -S ", " ");
    for kind in share.of(cluster.seed(), kinds) {
        let script = format!(
            "echo ready; HOME_SLOT=$(cat /proc/sys/holon/slot) {program} {kind} && echo ok \
             || echo failed"
        );
        let job = Resting::start(cluster, &script)?;
        // Beside a second cluster, joblib's pool can take more than the usual two minutes.
        job.says_within(":", "ok", SOON * 6)
            .with_context(|| format!("{kind}:\n{}", diagnostics(cluster)))?;
        let returns = forced_returns(cluster, job.job)?;
        ensure!(returns.is_empty(), "a process of {kind} needed its home: {returns:?}");
    }
    Ok(())
}
