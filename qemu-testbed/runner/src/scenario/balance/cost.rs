//! The balancer decides by what a process does, not by the descriptors that it has.

use anyhow::{ensure, Context, Result};

use crate::place;
use crate::support::away::forced_returns;
use crate::support::balancer::forget_failures;
use crate::support::cluster::{eventually, Cluster, SOON};
use crate::support::resting::Resting;
use crate::support::scripts;

/// Workers that compute leave with their socket, epoll instance or lock. Those that keep using one
/// stay, and one that begins to do so returns.
pub(super) fn run(cluster: &mut Cluster) -> Result<()> {
    forget_failures(cluster)?;
    let script = place::repo().join("qemu-testbed/scenario/balance/workers.py");
    cluster.push(1, &script, "/var/tmp/workers.py")?;
    let job = Resting::start(cluster, "python3 -S /var/tmp/workers.py")?;
    let state = format!("clusterctl balance; clusterctl events | tail -20; cat {}/out", job.folder);
    check(cluster, &job).with_context(|| cluster.sh(1, &state).unwrap_or_default())?;
    job.finish()?;
    scripts::play(cluster, "balance/buffers.py")
}

fn check(cluster: &Cluster, job: &Resting<'_>) -> Result<()> {
    let said = job.says(":", "ready")?;
    let id = |kind: &str| {
        let pid = said.lines().find_map(|line| line.strip_prefix(kind)).unwrap_or_default();
        format!("{}.{}", job.job, pid.trim())
    };
    let is_at_home = |kind| cluster.alive(1, &id(kind)).map(|it| it.node == "node1");
    for kind in ["idle_socket", "idle_epoll", "idle_lock"] {
        eventually(&format!("{kind} to leave"), SOON * 2, || {
            Ok((!is_at_home(kind)?).then_some(()))
        })?;
    }
    job.says(":>chat", "ready")?;
    eventually("idle_socket to return", SOON * 2, || Ok(is_at_home("idle_socket")?.then_some(())))?;
    for kind in ["socket_bound", "lock_bound"] {
        ensure!(cluster.event(1, "balanced", &id(kind))?.is_none(), "{kind} was moved");
        let reason = &cluster.json(1, &format!("explain {}", id(kind)))?["balance"]["name"];
        ensure!(reason == "file-bound", "{kind} stays as {reason}");
    }
    let returns = forced_returns(cluster, job.job)?;
    ensure!(returns.is_empty(), "workers were forced home: {returns:?}");
    Ok(())
}
