//! A service that appends to a ledger on the volume `data`, and checks of what its copies have.

use anyhow::{ensure, Result};

use super::cluster::{eventually, Cluster, SOON};
use super::{checks, network};
use crate::switch::Faults;

/// Appends its epoch and a number to a file, and prints each line after it has been synced.
pub(crate) const WRITER: &str =
    "cd /vol/data; while n=$((n + 1)); echo $HOLON_EPOCH $n >>ledger && \
    sync ledger .; do echo synced $HOLON_EPOCH $n; sleep 0.5; done";

pub(crate) const IMAGE: &str = "/var/lib/holon-volumes/data.img";

pub(crate) const DOWN: &str = "drbdsetup down $(basename /run/holon/volumes/*.res .res)";

pub(crate) fn succeeds(cluster: &Cluster, node: usize, line: &str) -> Result<()> {
    eventually(&format!("`{line}` to succeed on node{node}"), 2 * SOON, || {
        Ok(cluster.capture(node, line)?.status.success().then_some(()))
    })
}

pub(crate) fn refused(cluster: &Cluster, node: usize, line: &str, why: &str) -> Result<()> {
    let output = cluster.capture(node, &format!("exec 2>&1; {line}"))?;
    let said = String::from_utf8_lossy(&output.stdout);
    ensure!(!output.status.success() && said.contains(why), "`{line}` has said: {said}");
    Ok(())
}

/// Cuts one of three nodes off from the others, or connects it again. If it is the primary of a
/// mirror, that suspends all I/O until then, however long it takes.
pub(crate) fn isolate(cluster: &mut Cluster, node: usize, down: bool) -> Result<()> {
    if down && cluster.capture(node, "grep -sq ro:Primary/ /proc/drbd")?.status.success() {
        checks::allow_hung_tasks(cluster, node, true)?;
    }
    let faults = Faults { down, ..Faults::default() };
    let mut others = (1..=3).filter(|other| *other != node);
    others.try_for_each(|other| network::between(cluster, node, other, faults))?;
    if !down {
        eventually(&format!("the mirror on node{node} to resume its I/O"), 3 * SOON, || {
            Ok(cluster.sh(node, "! grep -sqE ' s[^ :]{5}$' /proc/drbd").ok())
        })?;
        checks::allow_hung_tasks(cluster, node, false)?;
    }
    Ok(())
}

pub(crate) fn start(cluster: &Cluster) -> Result<u32> {
    start_with(cluster, "")
}

pub(crate) fn start_with(cluster: &Cluster, more: &str) -> Result<u32> {
    let options = "--name writer --restart always --on node1 --uid user --volume data";
    let job = cluster.run_as_root(1, &format!("{options} {more} -- sh -c '{WRITER}'"))?;
    writes(cluster, 1, job).map(|()| job)
}

/// The lines that the job has reported as synced while it ran on a node.
pub(crate) fn synced(cluster: &Cluster, node: usize, job: u32) -> Result<String> {
    cluster.sh(node, &format!("sed -n 's/^synced //p' /var/log/holon/job-{job}.out || true"))
}

pub(crate) fn writes(cluster: &Cluster, node: usize, job: u32) -> Result<()> {
    eventually(&format!("the service to write on node{node}"), 2 * SOON, || {
        Ok((synced(cluster, node, job)?.lines().count() > 2).then_some(()))
    })
}

pub(crate) fn is_whole(cluster: &Cluster) -> Result<()> {
    eventually("both copies to be current", 2 * SOON, || {
        Ok((cluster.json(2, "volume list")?["items"][0]["state"] == "ok").then_some(()))
    })
}

pub(crate) fn finish(cluster: &Cluster, job: u32) -> Result<()> {
    let stop = format!("clusterctl job kill {job} && clusterctl job wait {job}");
    cluster.sh(2, &format!("{stop}; clusterctl volume remove data")).map(drop)
}

/// Checks that a device has what the job has synced on node1 and on node2.
pub(crate) fn verify(cluster: &Cluster, job: u32, node: usize, device: &str) -> Result<()> {
    let logs = [synced(cluster, 1, job)?, synced(cluster, 2, job)?];
    ensure!(logs.iter().all(|it| !it.is_empty()), "a log is empty: {logs:?}");
    has_lines(cluster, node, device, &logs.join("\n"))
}

/// Checks the file system on a device, and that it has the lines in the order of epochs.
pub(crate) fn has_lines(cluster: &Cluster, node: usize, device: &str, lines: &str) -> Result<()> {
    let read = format!("e2fsck -fn {device} >&2 && debugfs -R 'cat ledger' {device}");
    let ledger = cluster.sh(node, &read)?;
    let lost = lines.lines().find(|line| !ledger.lines().any(|it| it == *line));
    ensure!(lost.is_none(), "node{node} lacks {lost:?}, which was synced:\n{ledger}");
    let epochs = ledger.lines().map(|line| line.split(' ').next()?.parse::<u32>().ok());
    ensure!(epochs.is_sorted(), "two runs have written at the same time:\n{ledger}");
    Ok(())
}
