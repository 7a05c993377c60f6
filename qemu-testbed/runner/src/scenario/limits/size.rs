//! Only the memory of the target limits a process, however its pages are scattered.

use anyhow::{ensure, Result};

use crate::support::cluster::{as_user, eventually, Cluster, PROGRAMS, SOON};
use crate::support::homes::move_home;

const POOL_MAX: &str = "/proc/sys/holon/postcopy/pool_max_mb";

/// Starts `sparse.c` on node1, and returns the job and the ID of its process.
fn start(cluster: &Cluster, arguments: &str) -> Result<(u32, String)> {
    // The balancer could move it while it fills its memory.
    let options = "--no-balance --portable --cwd /";
    let job = cluster.run(1, &format!("{options} -- {PROGRAMS}/sparse {arguments}"))?;
    eventually("the program to fill its memory", SOON, || {
        let log = cluster.sh(1, &format!("clusterctl job logs {job}"))?;
        ensure!(!log.contains("failed"), "{log}");
        Ok(log.contains("ready").then_some(()))
    })?;
    Ok((job, cluster.find(1, job, "sparse")?))
}

/// Has the program check its memory.
fn finish(cluster: &Cluster, job: u32) -> Result<()> {
    let line = format!("clusterctl job kill -s USR1 {job} >&2; clusterctl job wait {job}");
    let log = cluster.sh(1, &format!("{line}; clusterctl job logs {job}"))?;
    ensure!(log == "ready\nok", "it says: {log}");
    Ok(())
}

/// With a limit of 128 MiB on the node `to`, a move there is refused with the sysctl's name.
fn is_refused_by_limit(cluster: &Cluster, id: &str, to: usize) -> Result<()> {
    let usual = cluster.sh(to, &format!("cat {POOL_MAX}; echo 128 >{POOL_MAX}"))?;
    let said = cluster.sh(1, &format!("! clusterctl migrate {id} --to node{to} 2>&1"));
    cluster.sh(to, &format!("echo {usual} >{POOL_MAX}"))?;
    let said = said?;
    ensure!(said.contains("holon.postcopy.pool_max_mb") && said.contains("pool-full"), "{said}");
    Ok(())
}

/// The pool's limit follows the node's memory, and applies to a move and to a return. The process
/// is large enough to need a chunk of the second size.
pub(super) fn pool(cluster: &mut Cluster) -> Result<()> {
    let memory = "awk '$1 == \"MemTotal:\" { print int($2 / 1024) }' /proc/meminfo";
    let beyond: i64 =
        cluster.sh(2, &format!("echo $(($(cat {POOL_MAX}) - $({memory})))"))?.parse()?;
    ensure!(beyond == 16384, "the limit exceeds the memory by {beyond} MiB");
    let (job, id) = start(cluster, "270")?;
    is_refused_by_limit(cluster, &id, 2)?;
    cluster.migrate(&id, 2)?;
    println!("the pool of node2: {}", cluster.sh(2, "cat /proc/sys/holon/postcopy/pool")?);
    // Until then node1 has the old copy, and might refuse for lack of memory.
    cluster.fetched(2, &id)?;
    is_refused_by_limit(cluster, &id, 1)?;
    finish(cluster, job)
}

/// A process with thousands of runs in 16 TiB, of which some are on a swap device, is moved, saved
/// and restored. Its holes stay holes.
pub(super) fn sparse(cluster: &mut Cluster) -> Result<()> {
    const SWAP: &str = "/var/tmp/sparse.swap";
    const FILE: &str = "sparse.ckpt";
    cluster.sh(1, &format!("mkswap -q --file --size 16M {SWAP} && swapon {SWAP}"))?;
    let moved = start(cluster, "").and_then(|(job, id)| {
        cluster.sh(1, "grep 'VmSwap:.*[1-9]' /proc/$(pgrep -x sparse)/status")?;
        println!("{}", cluster.sh(1, &format!("clusterctl migrate {id} --to node2"))?);
        cluster.fetched(2, &id).map(|()| (job, id))
    });
    cluster.sh(1, &format!("swapoff {SWAP} && rm {SWAP}"))?;
    let (job, id) = moved?;
    cluster.migrate(&id, 3)?;
    // The first checkpoint brings it home, and the second is an increment.
    let control = |words: &str| cluster.sh(1, &as_user(&format!("clusterctl {words}")));
    for command in ["checkpoint", "checkpoint", "restore"] {
        control(&format!("{command} {job}"))?;
    }
    control(&format!("checkpoint {job} --to {FILE} --stop"))?;
    let job = control(&format!("restore {FILE} && rm {FILE}"))?.parse()?;
    move_home(cluster, job, 1, 2)?;
    finish(cluster, job)
}
