//! The requests about volumes between daemons.

use super::cause::{self, Cause};
use super::drbd::{Resource, Status};
use super::undated::{self, Description};
use super::{catalog, create, device, grow, owner, recovery, repair, stamp};
use crate::cluster::Cluster;
use crate::rpc::request;
use holon_api::{ApiError, Code};
use holon_cluster_state::volumes::{FileSystem, Volume};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Waits for the unmount of a volume, and demotes a mirror.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct ReleaseVolume {
    pub(super) name: String,
}
request!(ReleaseVolume => ());

/// Checks that a new copy may be put on a device or in a file. Returns a device's lasting path and
/// its size.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct InspectReplica {
    pub(super) name: String,
    pub(super) path: Option<String>,
    pub(super) overwrite: bool,
}
request!(InspectReplica => Option<(String, u64)>);

/// Searches a device for a few seconds, and fails if it holds data. Returns the offset that it has
/// reached, and the size.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct ScanDevice {
    pub(super) path: String,
    pub(super) offset: u64,
}
request!(ScanDevice => (u64, u64));

/// Empties and starts the receiver's copy of a mirror, which must be new or stale.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct InitializeReplica {
    pub(super) name: String,
    pub(super) id: u32,
}
request!(InitializeReplica => ());

/// Creates the file system of a new mirror.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct FormatMirror {
    pub(super) name: String,
    pub(super) id: u32,
    pub(super) kind: String,
}
request!(FormatMirror => FileSystem);

/// Asks whether the receiver has a shared disk. It fails if the disk is in use there.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct FindDisk {
    pub(super) path: String,
}
request!(FindDisk => bool);

/// Checks that the receiver sees the reservation of a new volume, and cannot write to it.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct TestReservation {
    pub(super) name: String,
    pub(super) id: u32,
}
request!(TestReservation => ());

/// Frees the devices of a volume that has been removed.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct FreeDevices {
    pub(super) name: String,
    pub(super) volume: Volume,
}
request!(FreeDevices => ());

/// Asks for the state of the receiver's running mirrors, by name.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct GetMirrors;
request!(GetMirrors => BTreeMap<String, Status>);

/// Asks for the mirrors whose copy on the receiver was restored from an older state.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct GetRestored;
request!(GetRestored => Vec<String>);

/// Has the receiver compare its copy with the log. Returns its state, unless it is stopped or was
/// restored.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct VerifyReplica {
    pub(super) name: String,
}
request!(VerifyReplica => Option<Status>);

/// Asks what the receiver's copy is like, even if it is stopped.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct DescribeReplica {
    pub(super) name: String,
}
request!(DescribeReplica => Description);

/// Asks why the receiver keeps copies disconnected, by name.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct GetCauses;
request!(GetCauses => BTreeMap<String, Cause>);

/// Makes the receiver's copy the only current one. Returns whether it lacks writes.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct AcceptReplica {
    pub(super) name: String,
    pub(super) may_be_older: bool,
}
request!(AcceptReplica => bool);

/// Returns the size to which the receiver's copy can grow. For a file, that is `bytes`.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct MeasureReplica {
    pub(super) name: String,
    pub(super) bytes: u64,
}
request!(MeasureReplica => u64);

/// Gives the receiver's copy the size that the log has.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct ExtendReplica {
    pub(super) name: String,
}
request!(ExtendReplica => ());

/// Has the owner grow the mirror and the file system. Returns the size of the latter.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct GrowFileSystem {
    pub(super) name: String,
}
request!(GrowFileSystem => u64);

/// Has the owner unmount a volume that is in repair, and give it back to services.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct EndRepair {
    pub(super) name: String,
}
request!(EndRepair => ());

fn reply<T>(cluster: &Cluster, result: anyhow::Result<T>) -> Result<T, ApiError> {
    result.map_err(|error| ApiError::new(Code::Refused, cluster.node.name(), format!("{error:#}")))
}

pub(crate) fn register(cluster: &Arc<Cluster>) {
    let handlers = &cluster.handlers;
    handlers.add(cluster, |it, ReleaseVolume { name }, _| reply(it, owner::release(it, &[name])));
    handlers.add(cluster, |it, request: InspectReplica, _| {
        reply(it, create::inspect_replica(it, &request))
    });
    handlers
        .add(cluster, |it, ScanDevice { path, offset }, _| reply(it, create::scan(&path, offset)));
    handlers.add(cluster, |it, InitializeReplica { name, id }, _| {
        reply(it, create::initialize_replica(it, &name, id))
    });
    handlers.add(cluster, |it, FormatMirror { name, id, kind }, _| {
        reply(it, create::format_mirror(it, &name, id, &kind))
    });
    handlers.add(cluster, |it, FindDisk { path }, _| match device::open(&path) {
        Ok(_) => reply(it, create::check_unused(&path).map(|()| true)),
        Err(_) => Ok(false),
    });
    handlers.add(cluster, |it, TestReservation { name, id }, _| {
        reply(it, create::test_reservation(it, &name, id))
    });
    handlers.add(cluster, |it, FreeDevices { name, volume }, _| {
        reply(it, create::free(it, &name, &volume))
    });
    handlers.add(cluster, |it, GetMirrors, _| {
        let running = catalog::all(it).into_iter().filter_map(|named| {
            let status = Resource::of(&it.node.config, &named)?.status()?;
            Some((named.name, status))
        });
        Ok(running.collect())
    });
    handlers.add(cluster, |it, GetRestored, _| {
        Ok(catalog::all(it).into_iter().filter(stamp::is_restored).map(|it| it.name).collect())
    });
    handlers.add(cluster, |it, VerifyReplica { name }, _| reply(it, recovery::vouch(it, &name)));
    handlers
        .add(cluster, |it, DescribeReplica { name }, _| reply(it, undated::describe(it, &name)));
    handlers.add(cluster, |it, GetCauses, _| Ok(cause::all(it)));
    handlers.add(cluster, |it, AcceptReplica { name, may_be_older }, _| {
        reply(it, recovery::accept(it, &name, may_be_older))
    });
    handlers.add(cluster, |it, MeasureReplica { name, bytes }, _| {
        reply(it, grow::measure(it, &name, bytes))
    });
    handlers.add(cluster, |it, ExtendReplica { name }, _| reply(it, grow::extend(it, &name)));
    handlers.add(cluster, |it, GrowFileSystem { name }, _| reply(it, grow::finish(it, &name)));
    handlers.add(cluster, |it, EndRepair { name }, _| reply(it, repair::end(it, &name, drop)));
}
