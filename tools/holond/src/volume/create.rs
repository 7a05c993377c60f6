//! What each node does to its own devices when a volume is created or removed.

use super::backing;
use super::catalog::{self, Named};
use super::drbd::{self, Data, Resource, Status};
use super::requests::InspectReplica;
use super::reservation::Disk;
use super::{device, keeper, owner};
use crate::cluster::Cluster;
use crate::rpc::ACTION_TIME;
use anyhow::{bail, ensure, Context, Result};
use holon_api::volume::VolumeSpec;
use holon_cluster_state::volumes::{id_of, key, FileSystem, Refusal, Storage, Volume};
use std::time::Duration;

const OVERWRITE: &str = "add --overwrite to destroy it";
/// The length of one step of a search for data.
const SCAN_TIME: Duration = Duration::from_secs(5);
/// How long the other copy of a new mirror may take to get the writes that it has missed.
const RESYNC_TIME: Duration = Duration::from_secs(300);

pub(super) fn check_unused(path: &str) -> Result<()> {
    ensure!(!device::is_busy(path), "{path} is mounted or otherwise in use");
    Ok(())
}

/// Returns the lasting path and the size of an unused device.
fn inspect(path: &str, may_have_data: bool) -> Result<(String, u64)> {
    let (stable, file) = (device::stable_path(path)?, device::open(path)?);
    check_unused(path)?;
    if !may_have_data
        && !device::has_blank_ends(&file).with_context(|| format!("cannot read {path}"))?
    {
        let kind = device::run("blkid", &["-p", "-ovalue", "-sTYPE", "-sPTTYPE", path]);
        let kind = kind.unwrap_or_else(|_| "unknown format".into());
        bail!("{path} holds data ({kind}); {OVERWRITE}");
    }
    Ok((stable, device::size(&file)?))
}

pub(super) fn scan(path: &str, offset: u64) -> Result<(u64, u64)> {
    let file = device::open(path)?;
    let end =
        device::scan(&file, offset, SCAN_TIME).with_context(|| format!("cannot read {path}"))?;
    Ok((end.with_context(|| format!("{path} holds data; {OVERWRITE}"))?, device::size(&file)?))
}

/// Checks the shared disk of a new volume, and returns its lasting path.
pub(super) fn inspect_disk(cluster: &Cluster, path: &str, spec: &VolumeSpec) -> Result<String> {
    let (stable, _) = inspect(path, spec.overwrite || spec.format.is_none())?;
    let keys = Disk::open(path)?.keys().with_context(|| {
        format!("{path} has no persistent reservations; use a whole SCSI or NVMe disk, or --mirror")
    })?;
    for other in catalog::all(cluster) {
        ensure!(keys.iter().all(|it| id_of(*it) != other.volume.id), Refusal::Overlaps(other.name));
    }
    ensure!(
        keys.is_empty() || spec.overwrite,
        "{path} has reservation keys, so another machine may be using it; if none is, clear them \
         with sg_persist"
    );
    if spec.format.is_none() {
        device::file_system(path)?;
    }
    Ok(stable)
}

/// Whether a device is in use as this node's copy of a mirror, which its replacement stops.
fn is_own_copy(cluster: &Cluster, name: &str, path: &str) -> bool {
    let Ok(named) = catalog::find(cluster, name) else { return false };
    let resource = Resource::of(&cluster.node.config, &named);
    let resource = resource.filter(|it| it.is(|it| !it.is_primary && it.own != Data::Failed));
    let real = |path: &str| std::fs::canonicalize(path).ok();
    resource.is_some_and(|it| real(&it.backing().path).is_some_and(|it| Some(it) == real(path)))
}

pub(super) fn inspect_replica(
    cluster: &Cluster,
    request: &InspectReplica,
) -> Result<Option<(String, u64)>> {
    // The keeper restarts a copy with a split brain, and claims its device before it has a status.
    let turn = catalog::find(cluster, &request.name).ok().map(|it| it.turn());
    let time = cluster.node.time(ACTION_TIME);
    let _turn = turn.as_ref().map(|it| it.try_lock_for(time).context("it is busy")).transpose()?;
    let check = |path: &String| {
        if !is_own_copy(cluster, &request.name, path) {
            return inspect(path, request.overwrite);
        }
        ensure!(request.overwrite, "{path} holds the present copy; {OVERWRITE}");
        Ok((device::stable_path(path)?, device::size(&device::open(path)?)?))
    };
    let found = request.path.as_ref().map(check).transpose()?;
    if found.is_none() && !request.overwrite {
        let image = backing::path(&request.name, None);
        ensure!(!std::fs::exists(&image)?, "{image} holds data of an earlier volume; {OVERWRITE}");
    }
    drbd::load()?;
    device::run("drbdadm", &["--version"])?;
    Ok(found)
}

/// Calls `act` during the volume's turn, unless this node has current data of it. A request that
/// was delayed must not destroy anything.
fn while_empty<T>(
    cluster: &Cluster,
    name: &str,
    id: u32,
    act: impl FnOnce(&Named) -> Result<T>,
) -> Result<T> {
    let turn = catalog::latest(cluster, name)?.turn();
    let _turn = turn.lock();
    let named = catalog::latest(cluster, name)?;
    let volume = &named.volume;
    let is_empty = volume.file_system.is_none() || volume.stale == Some(cluster.node.own());
    ensure!(volume.id == id && is_empty, Refusal::Changed);
    act(&named)
}

pub(super) fn initialize_replica(cluster: &Cluster, name: &str, id: u32) -> Result<()> {
    while_empty(cluster, name, id, |named| {
        keeper::stop_removed(cluster)?;
        let resource = Resource::of(&cluster.node.config, named).context(Refusal::NoCopy)?;
        resource.initialize()?;
        resource.start(true)
    })
}

pub(super) fn format_mirror(
    cluster: &Cluster,
    name: &str,
    id: u32,
    kind: &str,
) -> Result<FileSystem> {
    while_empty(cluster, name, id, |named| {
        ensure!(named.volume.file_system.is_none(), Refusal::Changed);
        let resource = Resource::of(&cluster.node.config, named).context(Refusal::NoCopy)?;
        ensure!(
            device::wait(cluster.node.time(ACTION_TIME), || resource.is(|it| it.is_connected)),
            "DRBD cannot connect to the other node; allow TCP ports 290 to 353 between them"
        );
        resource.setup(&["new-current-uuid", "--clear-bitmap"])?;
        resource.setup(&["primary"])?;
        let path = named.device();
        let made = device::format(&path, kind).and_then(|()| device::file_system(&path));
        owner::demote(cluster, named)?;
        let file_system = made?;
        let resync = |stalled| resource.prepare_resync(stalled).and_then(|()| resource.start(true));
        let times = [ACTION_TIME, RESYNC_TIME].map(|it| cluster.node.time(it));
        await_replication(|| resource.status(), resync, times)?;
        Ok(file_system)
    })
}

/// Waits until the other copy has the new file system.
///
/// The peer reports its disk as inconsistent when it connects. If that report arrives after the
/// first resynchronization has been skipped, DRBD believes it, and sends the peer no writes.
fn await_replication(
    status: impl Fn() -> Option<Status>,
    resync: impl FnOnce(Status) -> Result<()>,
    [connect_time, resync_time]: [Duration; 2],
) -> Result<()> {
    let is_replicated = || status().is_some_and(Status::is_replicated);
    device::wait(connect_time, || status().is_some_and(|it| it.is_replicated() || it.is_stalled()));
    if let Some(stalled) = status().filter(|it| it.is_stalled()) {
        resync(stalled)?;
        device::wait(resync_time, is_replicated);
    }
    ensure!(is_replicated(), "the other copy did not get the file system; see `dmesg`, and retry");
    Ok(())
}

pub(super) fn test_reservation(cluster: &Cluster, name: &str, id: u32) -> Result<()> {
    while_empty(cluster, name, id, |named| {
        let path = named.device();
        ensure!(
            Disk::open(&path)?.keys().is_ok_and(|keys| keys.contains(&named.key())),
            "{path} is another disk on this node; use its name in /dev/disk/by-id"
        );
        ensure!(
            !device::is_writable(&path)?,
            "it can write to {path} despite the reservation; give each node its own initiator name"
        );
        Ok(())
    })
}

pub(super) fn free(cluster: &Cluster, name: &str, volume: &Volume) -> Result<()> {
    let Storage::Disk { path } = &volume.storage else {
        crate::cluster::agreement::sync(cluster)?;
        keeper::stop_removed(cluster)?;
        backing::forget_size(volume.id);
        let is_file =
            volume.storage.sides(cluster.node.own()).is_some_and(|it| it.0.path.is_none());
        if is_file && volume.file_system.is_none() && catalog::find(cluster, name).is_err() {
            // The creation may have failed before it made the file.
            let _ = std::fs::remove_file(backing::path(name, None));
        }
        return Ok(());
    };
    let disk = Disk::open(path)?;
    match disk.keys()?.iter().any(|it| id_of(*it) == volume.id) {
        true => disk.clear(key(volume.id, volume.epoch)),
        false => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::volume::drbd::tests::status_of;
    use std::cell::Cell;

    #[test]
    fn a_new_mirror_is_ready_only_when_both_copies_have_the_file_system() {
        let equal = "cs:Connected ro:Secondary/Secondary ds:UpToDate/UpToDate";
        let (whole, skipped) = (status_of(equal, 0), status_of(equal, 4384));
        let late = status_of("cs:Connected ro:Secondary/Secondary ds:UpToDate/Inconsistent", 4384);
        let alone = status_of("cs:WFConnection ro:Secondary/Unknown ds:UpToDate/DUnknown", 4384);
        for (before, after, needs_resync, is_ready) in [
            (whole, whole, false, true),
            (late, whole, true, true),
            (skipped, whole, true, true),
            (late, skipped, true, false),
            (late, alone, true, false),
            (alone, whole, false, false),
        ] {
            let has_resynced = Cell::new(false);
            let status = || Some(if has_resynced.get() { after } else { before });
            let resync = |_| {
                has_resynced.set(true);
                Ok(())
            };
            let result = await_replication(status, resync, [Duration::ZERO; 2]);
            let outcome = (has_resynced.get(), result.is_ok());
            assert_eq!(outcome, (needs_resync, is_ready), "{before:?} {after:?}");
        }
    }
}
