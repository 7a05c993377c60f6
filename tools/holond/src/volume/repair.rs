//! Lends a volume to the administrator while its service is stopped.

use super::catalog::{self, Named};
use super::drbd::{Resource, Status};
use super::{device, mount, owner, stamp};
use crate::cluster::Cluster;
use anyhow::{ensure, Context, Result};
use holon_cluster_state::volumes::Action;
use rustix::mount::{move_mount, MoveMountFlags};
use std::path::Path;

/// Makes a volume writable on this node, and mounts it if there is a `directory`. Returns a note,
/// or else the path of the device, whose content may be the reason for the repair.
pub(super) fn begin(
    cluster: &Cluster,
    name: &str,
    directory: Option<&str>,
    warn: impl FnOnce(String),
) -> Result<String> {
    if let Some(path) = directory.map(Path::new) {
        ensure!(path.is_absolute() && path.is_dir(), "{} is not a directory", path.display());
    }
    let mut has_opened = false;
    let result = Named::during_turn(cluster, name, |named| {
        let resource = Resource::of(&cluster.node.config, named);
        if resource.is_some_and(|it| would_excuse_absent_copy(named, it.status())) {
            // The promotion makes that copy stale.
            owner::open(cluster, named, false)?;
            *named = catalog::latest(cluster, name)?;
        }
        let (path, epoch) = (named.device(), named.volume.epoch);
        ensure!(!named.volume.is_in_repair || !device::is_busy(&path), named.in_repair(cluster));
        let opened = owner::open(cluster, named, true);
        has_opened = named.volume.epoch != epoch && !named.volume.is_in_repair;
        opened?;
        // A shutdown finds the device by this.
        named.write_file("lent", &path)?;
        let Some(directory) = directory else {
            if let Err(why) = named.identify(&path) {
                warn(format!("warning: {why:#}; services need the volume's own file system"));
            }
            return Ok(path);
        };
        let kind = named.file_system()?;
        let mount = mount::detached(&path, &kind, false).context("try --device, and fsck")?;
        let flags = MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH | MoveMountFlags::MOVE_MOUNT_T_SYMLINKS;
        move_mount(&mount, "", rustix::fs::CWD, directory, flags)?;
        Ok(format!(
            "mounted {name} at {directory}; end that with `clusterctl volume unmount {name}`"
        ))
    });
    if result.is_err() && has_opened {
        // If this fails too, `volume list` shows the repair.
        let _ = end(cluster, name, drop);
    }
    result
}

/// A repair waives the stamps of all copies that are not stale. One that is away needs its stamp,
/// or it is refilled when it returns.
fn would_excuse_absent_copy(named: &Named, status: Option<Status>) -> bool {
    let volume = &named.volume;
    volume.stale.is_none() && !volume.is_in_repair && !status.is_some_and(Status::is_in_sync)
}

/// Undoes [`begin`].
pub(super) fn end(cluster: &Cluster, name: &str, warn: impl FnOnce(String)) -> Result<()> {
    Named::during_turn(cluster, name, |named| {
        let (volume, path) = (&named.volume, named.device());
        ensure!(volume.is_in_repair && volume.node == cluster.node.own(), "it is not mounted here");
        if device::is_busy(&path) {
            device::run("umount", &["--all-targets", &path]).context("it is still in use")?;
        }
        let resource = Resource::of(&cluster.node.config, named);
        if let Some(resource) = resource.filter(|it| it.is(|it| it.is_primary && !it.is_suspended))
        {
            // A mount would disturb a program such as `dd`, which opens the device without claiming
            // it. DRBD refuses this until that has closed it.
            resource.demote()?;
            let promoted = owner::promote(cluster, named, &resource);
            if let Err(error) = promoted.and_then(|()| stamp_once(cluster, named)) {
                log::warn!("volume {name} has no stamp until a service mounts it: {error:#}");
                warn(format!("warning: the repair may be incomplete: {error:#}"));
            }
        }
        owner::await_unmount(cluster, named)?;
        named.propose(cluster, Action::Close { epoch: volume.epoch })
    })
}

/// Stamps a mirror that this node has promoted, and not mounted.
pub(super) fn stamp_once(cluster: &Cluster, named: &Named) -> Result<()> {
    let (resource, path) = (Resource::of(&cluster.node.config, named), named.device());
    if resource.is_some_and(|it| it.is(|it| it.is_primary && !it.is_suspended)) {
        stamp::renew(cluster, named, mount::detached(&path, &named.file_system()?, false)?)?;
    }
    Ok(())
}

/// Stamps an idle mirror that only a release without stamps has used. The caller has its turn.
pub(super) fn give_first_stamp(cluster: &Cluster, named: &Named) -> Result<()> {
    let is_unstamped = named.volume.job.is_some() && named.volume.stamps.is_empty();
    let is_idle = || named.active_user(cluster).is_none();
    if is_unstamped && is_idle() && catalog::require_upgrade(cluster).is_ok() {
        let mut named = named.clone();
        owner::open(cluster, &mut named, false)?;
        stamp_once(cluster, &named)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::volume::drbd::tests::mirror;

    #[test]
    fn an_absent_copy_must_be_stale_before_a_repair() {
        let whole = "0: cs:Connected ro:Secondary/Secondary ds:UpToDate/UpToDate C r----- oos:0";
        let alone = "0: cs:WFConnection ro:Secondary/Unknown ds:UpToDate/DUnknown C r----- oos:0";
        let states = [whole, alone, ""].map(|text| Status::parse(text, 0));
        for (stale, expected) in [(None, [false, true, true]), (Some(1), [false; 3])] {
            let named = mirror(0, stale);
            assert_eq!(states.map(|it| would_excuse_absent_copy(&named, it)), expected);
        }
    }
}
