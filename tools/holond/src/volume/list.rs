//! Describes the volumes for `clusterctl volume list` and `status`.

use super::catalog::{self, Named};
use super::drbd::{self, Data, Status};
use super::requests::GetMirrors;
use crate::cluster::Cluster;
use crate::rpc::QUERY_TIME;
use holon_agreement::volumes::{Replica, Storage};
use holon_api::volume::VolumeRow;
use std::collections::BTreeMap;

pub(super) fn devices(cluster: &Cluster, named: &Named) -> Vec<String> {
    let describe = |it: &Replica| {
        let path = drbd::backing(&named.name, it.path.as_deref());
        format!("{}:{path}", cluster.node.config.name(it.node))
    };
    match &named.volume.storage {
        Storage::Disk { path } => vec![path.clone()],
        Storage::Mirror(mirror) => mirror.replicas.iter().map(describe).collect(),
    }
}

pub(super) fn rows(cluster: &Cluster) -> Vec<VolumeRow> {
    let (config, mut replies) = (&cluster.node.config, BTreeMap::new());
    let row = |named: Named| {
        let volume = &named.volume;
        let is_mirror = matches!(volume.storage, Storage::Mirror(_));
        let sides = volume.storage.sides(volume.node).filter(|_| volume.file_system.is_some());
        let problem = sides.and_then(|(own, peer)| {
            let ask = || cluster.call(own.node, &GetMirrors, QUERY_TIME).unwrap_or_default();
            let status = replies.entry(own.node).or_insert_with(ask).get(&named.name).copied();
            let (node, what) = problem(status, volume.stale, own.node, peer.node)?;
            Some(format!("the copy on {} {what}", config.name(node)))
        });
        let state = match (&volume.file_system, &problem) {
            (None, _) => "creating",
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

/// A line for each mirror that would not survive the loss of a node.
pub(crate) fn warnings(cluster: &Cluster) -> Vec<String> {
    let line = |row: VolumeRow| Some(format!("volume {} is degraded: {}", row.name, row.problem?));
    rows(cluster).into_iter().filter_map(line).collect()
}
