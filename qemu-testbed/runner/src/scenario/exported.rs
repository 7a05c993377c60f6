//! An ordinary user saves jobs to files, and restores them.

use anyhow::Result;

use crate::support::cluster::Cluster;
use crate::support::scripts::play;
use crate::support::upgrades::{boot_other_release, replace, LIBC};

/// On the same node and on another one, and from files that have to be refused.
pub(super) fn file(cluster: &mut Cluster) -> Result<()> {
    play(cluster, "checkpoint/exported.py save resume bad_files other_node")
}

/// With rights that the user lacks, a terminal, an address, or a command that has exited.
pub(super) fn kinds(cluster: &mut Cluster) -> Result<()> {
    play(cluster, "checkpoint/exported.py rights terminal orphan address")
}

/// What a restore would refuse is not saved, and what it would change is kept.
pub(super) fn restorable(cluster: &mut Cluster) -> Result<()> {
    play(cluster, "checkpoint/restorable.py")
}

/// A rollback of a job in tandem keeps what the job has created between two checkpoints.
pub(super) fn changes(cluster: &mut Cluster) -> Result<()> {
    play(cluster, "checkpoint/changes.py")
}

/// After a reboot into another kernel and C library, and after the reboot back.
pub(super) fn reboot(cluster: &mut Cluster) -> Result<()> {
    play(cluster, "checkpoint/exported.py save")?;
    replace(cluster, 1, LIBC, 1)?;
    boot_other_release(cluster, 1)?;
    play(cluster, "checkpoint/exported.py resume save")?;
    replace(cluster, 1, LIBC, -1)?;
    cluster.kill(1)?;
    cluster.boot(1)?;
    play(cluster, "checkpoint/exported.py resume")
}
