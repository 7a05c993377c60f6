//! Portable jobs that carry local directories.

use anyhow::{ensure, Result};

use crate::support::cluster::Cluster;
use crate::support::scripts::play;

/// Results end up in the original directory.
pub(super) fn results(cluster: &mut Cluster) -> Result<()> {
    play(cluster, "checkpoint/carry.py write_back")
}

/// A file that the user has changed too is kept, and the results can be fetched.
pub(super) fn conflict(cluster: &mut Cluster) -> Result<()> {
    play(cluster, "checkpoint/carry.py conflict")
}

/// Results arrive after a return or an export, and can be fetched if the original is gone.
pub(super) fn directory(cluster: &mut Cluster) -> Result<()> {
    play(cluster, "checkpoint/carry.py refusals round_trip gone exported")
}

/// What was kept can be listed, delivered, recovered and freed, and a copy keeps restrictions. Jobs
/// are rolled back in a sweep, from a second node and in a copy, and two carry a common input.
pub(super) fn kept(cluster: &mut Cluster) -> Result<()> {
    play(
        cluster,
        "checkpoint/carry.py kept restricted sweep rolled_back rolled_back_away common_input",
    )
}

/// A write-back to a full disk leaves the old version.
pub(super) fn full_disk(cluster: &mut Cluster) -> Result<()> {
    play(cluster, "checkpoint/carry.py full_disk")
}

/// The node of the original loses power during a write-back, which is repeated after its boot.
pub(super) fn interrupted(cluster: &mut Cluster) -> Result<()> {
    play(cluster, "checkpoint/carry.py stop_in_a_write_back")?;
    cluster.kill(1)?;
    cluster.boot(1)?;
    play(cluster, "checkpoint/carry.py after_the_interruption")
}

/// Jobs end while the node of their originals is off, and their results arrive after its boot.
pub(super) fn power_cut(cluster: &mut Cluster) -> Result<()> {
    play(cluster, "checkpoint/carry.py leave")?;
    cluster.kill(1)?;
    cluster.sh(
        2,
        "until clusterctl job show crashed | grep 'running, restarts 1'; do sleep 1; done",
    )?;
    for job in ["left", "crashed"] {
        let finish = format!("clusterctl job kill {job} -s USR1 && clusterctl job wait {job} 2>&1");
        let said = cluster.sh(2, &finish)?;
        ensure!(said.contains("when its node is up"), "{said}");
    }
    cluster.boot(1)?;
    play(cluster, "checkpoint/carry.py after_the_boot")
}
