//! The thread that keeps this node's devices in line with the log, and the log with DRBD's state.

use super::catalog::{self, Named};
use super::drbd::{self, Data, Resource, Status};
use super::{cause, device, owner, recovery, repair, stamp, undated};
use crate::cluster::{agreement, Cluster};
use anyhow::{Context, Result};
use holon_api::EventKind;
use holon_cluster_state::volumes::Action;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

const PERIOD: Duration = Duration::from_secs(1);
/// The pause between attempts to start or connect a mirror.
const RETRY_TIME: Duration = Duration::from_secs(10);
/// The same while the other node's daemon has yet to vouch for its stale copy.
const ASK_TIME: Duration = Duration::from_secs(2);

/// What the thread remembers about a volume.
#[derive(Default)]
struct History {
    /// The earliest time of the next attempt to start or connect it.
    retry_at: Option<Instant>,
    error: String,
}

pub(crate) fn start(cluster: &Arc<Cluster>) -> Result<()> {
    let cluster = cluster.clone();
    std::thread::Builder::new().name("volumes".into()).spawn(move || run(&cluster))?;
    Ok(())
}

fn run(cluster: &Cluster) {
    let changes = agreement::watch(cluster);
    let mut histories: HashMap<u32, History> = HashMap::new();
    loop {
        let is_tidy = stop_removed(cluster).is_ok();
        let volumes = catalog::all(cluster);
        histories.retain(|id, _| volumes.iter().any(|it| it.volume.id == *id));
        for named in volumes.iter().filter(|it| it.volume.file_system.is_some()) {
            let history = histories.entry(named.volume.id).or_default();
            let error = tend(cluster, named, history).err().map(|error| format!("{error:#}"));
            if let Some(error) = error.filter(|error| *error != history.error) {
                log::warn!("volume {}: {error}", named.name);
                history.error = error;
            }
        }
        if !(volumes.is_empty() && is_tidy && changes.recv().is_ok()) {
            std::thread::sleep(PERIOD);
        }
    }
}

/// Stops the mirrors that have no copy on this node according to the log.
pub(super) fn stop_removed(cluster: &Cluster) -> Result<()> {
    let mut files = drbd::started();
    let mut has_unknown = || {
        let mut wanted = catalog::all(cluster);
        wanted.retain(|it| it.volume.storage.sides(cluster.node.own()).is_some());
        files.retain(|file| wanted.iter().all(|it| it.file("res") != *file));
        !files.is_empty()
    };
    if has_unknown() {
        agreement::sync(cluster)?;
        has_unknown();
    }
    files.iter().try_for_each(|file| drbd::stop(file))
}

fn tend(cluster: &Cluster, named: &Named, history: &mut History) -> Result<()> {
    let (own, volume) = (cluster.node.own(), &named.volume);
    cause::review(cluster, named);
    let user = owner::user(named);
    // The thread that has the turn may itself be stuck in a suspended mirror.
    if let Some((run, _)) = user.filter(|(_, epoch)| volume.node != own && volume.epoch > *epoch) {
        owner::evict(cluster, named, run)?;
    }
    let turn = named.turn();
    let Some(_turn) = turn.try_lock() else { return Ok(()) };
    // A repair may have begun since `named` was read.
    let latest = catalog::find(cluster, &named.name)?.volume;
    let is_in_repair = latest.is_in_repair && latest.node == own;
    if user.is_some() && !is_in_repair && !device::is_busy(&named.device()) {
        owner::demote(cluster, named)?;
    }
    let Some(resource) = Resource::of(&cluster.node.config, named) else { return Ok(()) };
    if stamp::is_restored(named) && resource.is(|it| !it.is_primary) {
        resource.stop()?;
    }
    // `named` was read before this, as `Action::Include` requires.
    let status = resource.status().filter(|_| resource.is_configured());
    if let Some(status) = status.filter(|_| volume.node == own) {
        match (volume.stale, behind(status, own, resource.peer)) {
            (None, Some(node)) => named.exclude(cluster, node)?,
            (Some(node), _) if has_caught_up(status, node == own) => {
                named.propose(cluster, Action::Include { by: own, revision: volume.revision })?;
                named.note(cluster, EventKind::VolumeSynced, node);
            }
            (Some(node), _) if status.is_connected && status.peer == Data::Behind => {
                stamp::require_of(cluster, named, node)?;
            }
            _ => {}
        }
    }
    let is_due = history.retry_at.is_none_or(|at| at < Instant::now());
    let is_source = volume.node == own && volume.stale == Some(resource.peer);
    if is_source && is_due && status.is_some_and(Status::is_stalled) {
        // A primary starts its new generation when the handler resumes it, unless it has
        // reconnected by then.
        history.retry_at = Some(Instant::now() + RETRY_TIME);
        return end_stall(cluster, named, &resource);
    }
    let is_listening = status.is_some_and(|it| !it.is_connected && !it.is_standalone);
    if is_listening && recovery::distrusts(named, resource.peer) && !cluster.is_up(resource.peer) {
        resource.disconnect()?;
    }
    if is_due && needs_start(cluster, named, &resource, status) {
        // Waiting for the log, as after a boot, does not count as an attempt.
        let latest = catalog::latest(cluster, &named.name)?;
        if (latest.volume.id, latest.volume.revision) != (volume.id, volume.revision) {
            return Ok(());
        }
        let result = restart(cluster, &latest, &resource);
        let pause = if matches!(result, Ok(false)) { ASK_TIME } else { RETRY_TIME };
        history.retry_at = Some(Instant::now() + pause);
        return result.map(drop);
    }
    if status.is_some_and(Status::is_in_sync) && volume.node == own && user.is_none() {
        repair::give_first_stamp(cluster, named)?;
    }
    Ok(())
}

fn needs_start(
    cluster: &Cluster,
    named: &Named,
    resource: &Resource<'_>,
    status: Option<Status>,
) -> bool {
    let has_strayed = || undated::has_strayed(cluster, named, resource);
    status.is_none_or(|it| match it.own {
        // Its metadata may still call a failed disk up to date, so the log must know better first.
        Data::Failed => named.volume.stale == Some(cluster.node.own()) && !it.is_primary,
        _ => cluster.is_up(resource.peer) && (it.is_standalone || has_strayed()),
    })
}

/// Disconnects the owner's stalled mirror, which a later round connects again.
fn end_stall(cluster: &Cluster, named: &Named, resource: &Resource<'_>) -> Result<()> {
    let latest = catalog::latest(cluster, &named.name)?.volume;
    let is_source = (latest.id, latest.node, latest.stale)
        == (named.volume.id, cluster.node.own(), Some(resource.peer));
    match resource.status().filter(|it| is_source && it.is_stalled()) {
        Some(stalled) => resource.prepare_resync(stalled),
        None => Ok(()),
    }
}

/// Returns whether the copy is connecting.
fn restart(cluster: &Cluster, named: &Named, resource: &Resource<'_>) -> Result<bool> {
    resource.disconnect()?;
    if !named.volume.is_current_on(cluster.node.own()) && resource.is(|it| !it.is_primary) {
        // Its disk may have failed or been replaced.
        resource.stop()?;
    }
    let (error, why) = match recovery::start(cluster, named, resource) {
        Err(error) if error.is::<stamp::Restored>() => (error, "was restored from an older state"),
        Err(error) if error.is::<undated::Undated>() => (error, "cannot be verified"),
        result => return result,
    };
    recovery::renew(cluster, named, resource, why).context(error).map(|()| true)
}

/// Whether the stale copy is current again. The owner's disk may have failed since then, and can be
/// excluded only after the other copy has been included.
fn has_caught_up(status: Status, is_own: bool) -> bool {
    if is_own {
        return status.is_in_sync();
    }
    status.is_replicated() || (status.own, status.peer) == (Data::Failed, Data::UpToDate)
}

/// The node whose copy lacks writes although DRBD runs no handler, as after a disk failure.
fn behind(status: Status, own: u32, peer: u32) -> Option<u32> {
    match (status.own, status.peer) {
        (Data::UpToDate, Data::Behind | Data::Failed) => Some(peer),
        (Data::Failed, Data::UpToDate) => Some(own),
        _ => status.is_stalled().then_some(peer),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::volume::drbd::tests::status_of;

    #[test]
    fn a_copy_that_has_reconnected_without_its_missing_writes_stays_stale() {
        let states = "cs:Connected ro:Secondary/Secondary ds:UpToDate/UpToDate";
        assert!(!has_caught_up(status_of(states, 4384), false));
        assert!(has_caught_up(status_of(states, 0), false));
    }

    #[test]
    fn a_current_copy_that_lacks_writes_is_given_up_although_drbd_calls_it_up_to_date() {
        for (roles, unsynced, expected) in [
            ("Primary/Secondary", 4384, Some(2)),
            ("Secondary/Secondary", 4384, Some(2)),
            ("Secondary/Primary", 4384, None),
            ("Primary/Secondary", 0, None),
        ] {
            let states = format!("cs:Connected ro:{roles} ds:UpToDate/UpToDate");
            assert_eq!(behind(status_of(&states, unsynced), 1, 2), expected, "{roles} {unsynced}");
        }
    }

    #[test]
    fn a_copy_is_given_up_only_for_one_that_is_up_to_date() {
        for (disks, expected) in [
            ("UpToDate/Diskless", Some(2)),
            ("UpToDate/Outdated", Some(2)),
            ("Diskless/UpToDate", Some(1)),
            ("UpToDate/DUnknown", None),
            ("Diskless/Inconsistent", None),
        ] {
            let text = format!("0: cs:Connected ro:Primary/Secondary ds:{disks} C r----- oos:0");
            assert_eq!(behind(Status::parse(&text, 0).expect("valid"), 1, 2), expected, "{disks}");
        }
    }

    #[test]
    fn a_copy_that_has_caught_up_is_included_although_the_owners_disk_has_failed() {
        let status = |disks| {
            let text = format!("0: cs:Connected ro:Primary/Secondary ds:{disks} C r----- oos:0");
            Status::parse(&text, 0).expect("valid")
        };
        assert!(has_caught_up(status("Diskless/UpToDate"), false));
        assert!(!has_caught_up(status("Diskless/UpToDate"), true));
        assert!(!has_caught_up(status("Diskless/Inconsistent"), false));
    }
}
