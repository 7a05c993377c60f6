//! A move of a home loses none of the job's writes or write errors, and none of its limits.

use anyhow::{ensure, Result};

use crate::place;
use crate::support::cluster::{as_user, eventually, Cluster, SOON};
use crate::support::homes::{field, move_home, Worker, SERVER};
use crate::support::nfs::SHARED;

pub(crate) fn all(cluster: &mut Cluster) -> Result<()> {
    let script = place::repo().join("qemu-testbed/scenario/home/unwritten.py");
    cluster.push(SERVER, &script, "/srv/shared/unwritten.py")?;
    let job = start(cluster, "mapped")?;
    move_home(cluster, job, 1, 2)?;
    reports(cluster, job, "stored")?;
    write_error(cluster)?;
    limits(cluster)
}

fn start(cluster: &Cluster, case: &str) -> Result<u32> {
    let job =
        cluster.run(1, &format!("--portable --cwd {SHARED} -- python3 unwritten.py {case}"))?;
    eventually("the job to write", SOON, || {
        Ok((cluster.sh(1, &format!("clusterctl job logs {job}"))? == "ready").then_some(job))
    })
}

fn reports(cluster: &Cluster, job: u32, expected: &str) -> Result<()> {
    cluster.sh(1, &format!("clusterctl job kill {job} -s USR1; clusterctl job wait {job}"))?;
    let log = cluster.sh(1, &format!("clusterctl job logs -n 1 {job}"))?;
    ensure!(log == expected, "the job has printed \"{log}\" instead of \"{expected}\"");
    Ok(())
}

fn write_error(cluster: &Cluster) -> Result<()> {
    // This leaves 1 MB, and the blocks that are reserved for root.
    let fill =
        "cd /srv/shared; fallocate -l $(($(df -k --output=avail . | tail -1) - 1024))K filler";
    cluster.sh(SERVER, &as_user(fill))?;
    let job = start(cluster, "full")?;
    let output = cluster.capture(1, &format!("clusterctl job move {job} --to node2"))?;
    cluster.sh(SERVER, "rm /srv/shared/filler")?;
    ensure!(field(cluster, job, "home")? == "node1", "the job has moved: {output:?}");
    reports(cluster, job, "ENOSPC")
}

/// The copy of the temporary files is charged to the job, which still cannot gain privileges.
fn limits(cluster: &Cluster) -> Result<()> {
    let worker = Worker::start(cluster, "", "head -c 16M /dev/urandom >/tmp/big;")?;
    move_home(cluster, worker.0, 1, 2)?;
    let look = "p=/proc/$(pgrep -xn python3); awk '/^NoNewPrivs|^shmem / {print $2}' $p/status \
                /sys/fs/cgroup$(cut -d: -f3 $p/cgroup)/memory.stat";
    let found: Vec<u64> = cluster.sh(2, look)?.lines().flat_map(str::parse).collect();
    ensure!(matches!(found[..], [1, bytes] if bytes >= 16 << 20), "NoNewPrivs, shmem: {found:?}");
    worker.finish(cluster)
}
