//! Describes the volumes for `clusterctl volume list` and `status`.

use super::backing;
use super::catalog::{self, Named};
use super::drbd::{Data, Resource, Status};
use super::requests::{GetMirrors, GetRestored};
use crate::cluster::Cluster;
use crate::rpc::QUERY_TIME;
use holon_api::volume::VolumeRow;
use holon_cluster_state::volumes::{Replica, Stamp, Storage};
use std::collections::BTreeMap;

pub(super) fn devices(cluster: &Cluster, named: &Named) -> Vec<String> {
    let describe = |it: &Replica| {
        let path = backing::path(&named.name, it.path.as_deref());
        format!("{}:{path}", cluster.node.config.name(it.node))
    };
    match &named.volume.storage {
        Storage::Disk { path } => vec![path.clone()],
        Storage::Mirror(mirror) => mirror.replicas.iter().map(describe).collect(),
    }
}

pub(super) fn rows(cluster: &Cluster) -> Vec<VolumeRow> {
    let (config, mut replies) = (&cluster.node.config, BTreeMap::new());
    let mut restored = BTreeMap::new();
    let row = |named: Named| {
        let volume = &named.volume;
        let is_mirror = matches!(volume.storage, Storage::Mirror(_));
        let sides = volume.storage.sides(volume.node).filter(|_| volume.file_system.is_some());
        let problem = sides.and_then(|(own, peer)| {
            let ask = || cluster.call(own.node, &GetMirrors, QUERY_TIME).unwrap_or_default();
            let status = replies.entry(own.node).or_insert_with(ask).get(&named.name).copied();
            let (node, what) = problem(status, volume.stale, own.node, peer.node)?;
            let mut is_restored = |slot| {
                let ask = || cluster.call(slot, &GetRestored, QUERY_TIME).unwrap_or_default();
                restored.entry(slot).or_insert_with(ask).contains(&named.name)
            };
            let unusable = [(own, peer), (peer, own)].into_iter().find_map(|(copy, other)| {
                let is_restored = is_restored(copy.node);
                unusable(cluster, &named, (copy, other), is_restored)
            });
            let is_lost = status.is_none() && volume.stale == Some(peer.node);
            let advice = is_lost.then(|| {
                let command = named.accept_command(cluster, peer.node, true);
                format!("; if it is lost, continue without its last writes with {command}")
            });
            let (node, advice) = (config.name(node), advice.unwrap_or_default());
            Some(unusable.unwrap_or_else(|| format!("the copy on {node} {what}{advice}")))
        });
        let problem = volume.is_in_repair.then(|| named.in_repair(cluster)).or(problem);
        let state = match (&volume.file_system, &problem) {
            (None, _) => "creating",
            _ if volume.is_in_repair => "repair",
            (_, Some(_)) => "degraded",
            _ => "ok",
        };
        VolumeRow {
            name: named.name.clone(),
            kind: if is_mirror { "mirror" } else { "disk" }.into(),
            state: state.into(),
            problem,
            node: config.name(volume.node),
            job: named.users(cluster).first().copied(),
            epoch: volume.epoch,
            stale: volume.stale.map(|slot| config.name(slot)),
            devices: devices(cluster, &named),
        }
    };
    catalog::all(cluster).into_iter().map(row).collect()
}

/// Why a node does not start its copy, and what can be done about it.
fn unusable(
    cluster: &Cluster,
    named: &Named,
    (copy, other): (&Replica, &Replica),
    is_restored: bool,
) -> Option<String> {
    let (config, name) = (&cluster.node.config, &named.name);
    let node = config.name(copy.node);
    if config.node(copy.node).is_none() {
        return Some(format!(
            "one of its nodes has left the cluster; add a copy with `clusterctl volume replace \
             {name} removed NODE`"
        ));
    }
    if named.volume.stamps.get(&copy.node) == Some(&Stamp::GIVEN_UP) {
        let place = copy.path.as_ref().map_or(node.clone(), |path| format!("{node}:{path}"));
        return Some(format!(
            "the copy on {node} was given up, but is kept for its writes; discard it with \
             `clusterctl volume replace {name} {node} {place} --overwrite`"
        ));
    }
    let (other_name, command) =
        (config.name(other.node), named.accept_command(cluster, copy.node, true));
    let remedy = match named.volume.is_current_on(other.node) {
        true => format!("it waits for the copy on {other_name}; if that is lost,"),
        false => "it was the only current one; put the latest data back, or".into(),
    };
    is_restored.then(|| {
        format!(
            "the copy on {node} was restored from an older state, and {remedy} continue without \
             the later writes with {command}"
        )
    })
}

/// The copy that has a problem, according to the log and to DRBD on the owner.
fn problem(
    status: Option<Status>,
    stale: Option<u32>,
    owner: u32,
    peer: u32,
) -> Option<(u32, String)> {
    let (node, what) = match status {
        None if stale == Some(peer) => (owner, "is unavailable, and is the only current one"),
        None => (owner, "is unavailable"),
        Some(it) if it.own == Data::Failed => (owner, "has a failed disk"),
        Some(it) if it.peer == Data::Failed => (peer, "has a failed disk"),
        Some(it) if it.own == Data::Consistent => (peer, "is not connected, and may be newer"),
        Some(it) if !it.is_connected => (peer, "is not connected; if it is up, see its `dmesg`"),
        Some(it) if !it.is_in_sync() => {
            let node = if it.has_data() { peer } else { owner };
            return Some((node, format!("is catching up, {} MiB to go", it.unsynced_kib >> 10)));
        }
        Some(_) => (stale?, "is out of date"),
    };
    Some((node, what.into()))
}

/// For each mirror, how many copies are current and up, as far as this node knows without asking.
pub(crate) fn current_copies(cluster: &Cluster) -> Vec<(String, u32)> {
    let count = |named: Named| {
        let volume = &named.volume;
        let Storage::Mirror(mirror) = &volume.storage else { return None };
        volume.file_system.as_ref()?;
        let is_good = |it: &&Replica| volume.is_current_on(it.node) && cluster.is_up(it.node);
        let count = mirror.replicas.iter().filter(is_good).count() as u32;
        // The log does not show that the copies of an idle mirror have lost each other.
        let own = Resource::of(&cluster.node.config, &named);
        let is_alone = own.is_some_and(|it| !it.is(Status::is_in_sync));
        Some((named.name.clone(), if is_alone { count.min(1) } else { count }))
    };
    catalog::all(cluster).into_iter().filter_map(count).collect()
}

/// A line for each volume in repair, and each mirror that would not survive the loss of a node.
pub(crate) fn warnings(cluster: &Cluster) -> Vec<String> {
    let line = |row: VolumeRow| {
        let state = if row.state == "repair" { "in repair" } else { &row.state };
        Some(format!("volume {} is {state}: {}", row.name, row.problem?))
    };
    rows(cluster).into_iter().filter_map(line).collect()
}
