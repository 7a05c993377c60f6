//! Serves `clusterctl volume`.

use super::catalog::{self, Named};
use super::drbd::Data;
use super::requests::{
    AcceptReplica, EndRepair, ExtendReplica, FindDisk, FormatMirror, FreeDevices, GetMirrors,
    GrowFileSystem, InitializeReplica, InspectReplica, MeasureReplica, ReleaseVolume, ScanDevice,
    TestReservation,
};
use super::reservation::Disk;
use super::{backup, create, device, handler, list, owner, repair};
use crate::cluster::record::JobState;
use crate::cluster::{agreement, Cluster};
use crate::host::caller::{permission, Caller};
use crate::host::users;
use crate::rpc::{CallError, Request, ACTION_TIME};
use anyhow::{anyhow, bail, ensure, Context, Result};
use holon_api::frame::Connection;
use holon_api::request::Reply;
use holon_api::rows::List;
use holon_api::volume::{Location, VolumeReply, VolumeRequest, VolumeSpec, FORMATS};
use holon_api::{ApiError, Code};
use holon_cluster_state::volumes::{Action, Change, FileSystem, Mirror, Refusal, Replica, Storage};
use std::io::Read;
use std::ops::Range;
use std::time::Duration;

/// The ports and minors of mirrors. The ports are privileged, so no user can listen on them.
/// The module's `interface_filter.c` has the same range.
const NUMBERS: Range<u16> = 290..354;
const FORMAT_TIME: Duration = Duration::from_secs(600);
const RENAMED: &str = "the name of a device has changed meanwhile; try again";

pub(crate) fn serve(
    cluster: &Cluster,
    connection: &Connection,
    caller: Caller,
    request: VolumeRequest,
) -> Result<Reply, ApiError> {
    let (command, done) = (Command { cluster, connection }, |note| Reply::Done { note });
    let (verb, name, result) = match &request {
        VolumeRequest::List => {
            let list = List::new("VolumeList", list::rows(cluster));
            return Ok(Reply::Volume(VolumeReply::List(list)));
        }
        _ if !caller.is_root() => return Err(permission("cannot change volumes")),
        VolumeRequest::Create(spec) => ("create", &spec.name, command.create(spec).map(done)),
        VolumeRequest::Remove { name } => ("remove", name, command.remove(name).map(done)),
        VolumeRequest::Replace { name, old, new, overwrite } => {
            ("replace a copy of", name, command.replace(name, old, new, *overwrite).map(done))
        }
        VolumeRequest::Accept { name, node, older } => {
            ("accept a copy of", name, command.accept(name, node, *older).map(done))
        }
        VolumeRequest::Grow { name, bytes } => ("grow", name, command.grow(name, *bytes).map(done)),
        VolumeRequest::Backup { name } => {
            ("back up", name, backup::send(cluster, connection, name).map(done))
        }
        VolumeRequest::Mount { name, directory } => {
            let warn = |line| command.progress(line);
            ("mount", name, repair::begin(cluster, name, directory.as_deref(), warn).map(done))
        }
        VolumeRequest::Unmount { name } => ("unmount", name, command.unmount(name).map(done)),
        VolumeRequest::FencePeer { name } => {
            let answer = handler::may_continue(cluster, name);
            ("resume", name, answer.map(|it| Reply::Volume(VolumeReply::MayContinue(it))))
        }
    };
    let what = format!("cannot {verb} volume {name}");
    result.map_err(|error| match error.downcast::<ApiError>() {
        Ok(error) => ApiError { what, ..error },
        Err(error) => ApiError::new(Code::Refused, what, format!("{error:#}")),
    })
}

fn random<const N: usize>() -> Result<[u8; N]> {
    let mut bytes = [0; N];
    std::fs::File::open("/dev/urandom")?.read_exact(&mut bytes)?;
    Ok(bytes)
}

pub(super) fn new_secret() -> Result<String> {
    Ok(hex::encode(random::<24>()?))
}

/// Fails if two copies are on one node, or on one disk that both nodes can reach.
fn check_apart(a: &Replica, b: &Replica) -> Result<()> {
    ensure!(a.node != b.node, "the copies must be on different nodes");
    let is_global =
        |path: &String| ["wwn-", "eui.", "uuid.", "mpath-"].iter().any(|it| path.contains(it));
    let is_shared = a.path == b.path && a.path.as_ref().is_some_and(is_global);
    ensure!(!is_shared, "both copies would be on one shared disk; use --disk for that");
    Ok(())
}

/// Where a new volume goes.
struct Plan {
    /// Its first owner.
    node: u32,
    storage: Storage,
    /// The other nodes that have a shared disk.
    others: Vec<u32>,
}

impl Plan {
    /// The block devices, each with a node that has it.
    fn devices(&self) -> Vec<(u32, String)> {
        match &self.storage {
            Storage::Disk { path } => vec![(self.node, path.clone())],
            Storage::Mirror(mirror) => {
                mirror.replicas.iter().filter_map(|it| Some((it.node, it.path.clone()?))).collect()
            }
        }
    }
}

struct Command<'a> {
    cluster: &'a Cluster,
    connection: &'a Connection,
}

impl Command<'_> {
    fn progress(&self, line: String) {
        // The command is completed even if its client has gone.
        let _ = self.connection.send(&Reply::Progress { line });
    }

    fn name(&self, slot: u32) -> String {
        self.cluster.node.config.name(slot)
    }

    fn is_alive(&self, slot: u32) -> bool {
        slot == self.cluster.node.own() || owner::is_alive(self.cluster, slot)
    }

    fn call<R: Request>(&self, slot: u32, request: &R, time: Duration) -> Result<R::Reply> {
        self.cluster.call(slot, request, time).map_err(|error| match error {
            CallError::Refused(error) => anyhow!("{}: {}", self.name(slot), error.why),
            _ => anyhow!("{}: {error}", self.name(slot)),
        })
    }

    fn create(&self, spec: &VolumeSpec) -> Result<String> {
        let cluster = self.cluster;
        let name = holon_api::volume::name(&spec.name).map_err(|why| anyhow!(why))?;
        let is_known = |it: &str| FORMATS.contains(&it);
        ensure!(spec.format.as_deref().map_or(spec.disk.is_some(), is_known), "invalid format");
        let uid = spec.user.as_deref().map(users::account).transpose()?.map_or(0, |it| it.uid);
        agreement::require(cluster)?;
        agreement::sync(cluster)?;
        ensure!(catalog::find(cluster, &name).is_err(), Refusal::Exists);
        let mut plan = self.plan(spec)?;
        let devices = plan.devices();
        if !spec.overwrite && spec.format.is_some() && !devices.is_empty() {
            devices.iter().try_for_each(|(node, path)| self.scan(*node, path))?;
            // That can take hours, in which someone may have begun to use a device.
            plan = self.plan(spec)?;
            ensure!(plan.devices() == devices, RENAMED);
        }
        let Plan { node, storage, others } = plan;
        let (id, action) = (u32::from_ne_bytes(random()?), Action::Create { storage, uid, node });
        catalog::propose(cluster, Change { name: name.clone(), id, action })?;
        let named = catalog::find(cluster, &name)?;
        let made = match &named.volume.storage {
            Storage::Disk { path } => self.set_up_disk(&named, path, spec, &others),
            Storage::Mirror(mirror) => self.set_up_mirror(&named, mirror, spec),
        };
        // If this fails too, the volume is listed as `creating` until it is removed.
        let file_system = made.inspect_err(|_| drop(self.forget(&named)))?;
        named.propose(cluster, Action::Formatted(file_system))?;
        Ok(format!("created volume {name}; a service with `--volume {name}` has it at /vol/{name}"))
    }

    fn plan(&self, spec: &VolumeSpec) -> Result<Plan> {
        let (node, mut others) = (self.cluster.node.own(), Vec::new());
        let Some(path) = &spec.disk else {
            let mirror = self.plan_mirror(spec)?;
            let node = mirror.replicas[0].node;
            return Ok(Plan { node, storage: Storage::Mirror(mirror), others });
        };
        let path = create::inspect_disk(self.cluster, path, spec)?;
        for slot in self.cluster.all_up().into_iter().filter(|slot| *slot != node) {
            if self.call(slot, &FindDisk { path: path.clone() }, ACTION_TIME)? {
                others.push(slot);
            }
        }
        Ok(Plan { node, storage: Storage::Disk { path }, others })
    }

    /// Fails unless every byte of a device is zero, or if the client has gone.
    fn scan(&self, node: u32, path: &str) -> Result<()> {
        let (name, mut offset) = (self.name(node), 0);
        self.progress(format!("checking that {name}:{path} is empty; --overwrite skips this"));
        loop {
            let request = ScanDevice { path: path.into(), offset };
            let (end, size) = self.call(node, &request, ACTION_TIME)?;
            let line = format!("read {} of {} MiB", end >> 20, size >> 20);
            self.connection.send(&Reply::Progress { line })?;
            if end >= size {
                return Ok(());
            }
            offset = end;
        }
    }

    /// Checks the place of a new copy, and returns its size if it is a device.
    fn inspect(
        &self,
        name: &str,
        at: &Location,
        overwrite: bool,
    ) -> Result<(Replica, Option<u64>)> {
        let node = self.cluster.node.config.slot_of(&at.node, "")?;
        let request = InspectReplica { name: name.into(), path: at.path.clone(), overwrite };
        let (path, bytes) = self.call(node, &request, ACTION_TIME)?.unzip();
        Ok((Replica { node, path }, bytes))
    }

    fn plan_mirror(&self, spec: &VolumeSpec) -> Result<Mirror> {
        let [a, b] = &spec.mirror[..] else {
            bail!("--mirror needs two copies, as in node1,node2")
        };
        let has_file = a.path.is_none() || b.path.is_none();
        ensure!(has_file || spec.bytes.is_none(), "--size applies only to copies without a device");
        let (a, a_bytes) = self.inspect(&spec.name, a, spec.overwrite)?;
        let (b, b_bytes) = self.inspect(&spec.name, b, spec.overwrite)?;
        check_apart(&a, &b)?;
        let bytes = [a_bytes, b_bytes, spec.bytes].into_iter().flatten().min();
        let bytes = bytes.context("give its size with --size, or name devices as NODE:DEVICE")?;
        let volumes = catalog::all(self.cluster);
        let is_free = |number: &u16| {
            let mut all = volumes.iter().map(|it| &it.volume.storage);
            !all.any(|it| matches!(it, Storage::Mirror(it) if it.number == *number))
        };
        let number = { NUMBERS }.find(is_free).context("a cluster can have at most 64 mirrors")?;
        Ok(Mirror { number, secret: new_secret()?, bytes, replicas: [a, b] })
    }

    fn initialize(&self, named: &Named, node: u32) -> Result<()> {
        self.progress(format!("preparing the copy on {}", self.name(node)));
        let request = InitializeReplica { name: named.name.clone(), id: named.volume.id };
        self.call(node, &request, FORMAT_TIME)
    }

    fn set_up_mirror(
        &self,
        named: &Named,
        mirror: &Mirror,
        spec: &VolumeSpec,
    ) -> Result<FileSystem> {
        mirror.replicas.iter().try_for_each(|it| self.initialize(named, it.node))?;
        let kind = spec.format.clone().unwrap_or_default();
        self.progress(format!("creating the {kind} file system"));
        let request = FormatMirror { name: named.name.clone(), id: named.volume.id, kind };
        self.call(named.volume.node, &request, FORMAT_TIME)
    }

    fn set_up_disk(
        &self,
        named: &Named,
        path: &str,
        spec: &VolumeSpec,
        others: &[u32],
    ) -> Result<FileSystem> {
        for slot in self.cluster.all_up() {
            if slot != named.volume.node && !others.contains(&slot) {
                self.progress(format!("{} does not have {path}", self.name(slot)));
            }
        }
        let disk = Disk::open(path)?;
        if spec.overwrite {
            disk.clear(named.key())?;
        }
        disk.take(named.key())?;
        for slot in others {
            self.progress(format!("checking that the reservation stops {}", self.name(*slot)));
            let request = TestReservation { name: named.name.clone(), id: named.volume.id };
            self.call(*slot, &request, ACTION_TIME)?;
        }
        if let Some(kind) = &spec.format {
            self.progress(format!("creating the {kind} file system"));
            device::wipe(path)?;
            device::format(path, kind)?;
        }
        device::file_system(path)
    }

    /// Waits until the owner has unmounted the volume, unless that node has failed.
    fn release(&self, named: &Named) -> Result<()> {
        match self.is_alive(named.volume.node) {
            true => self.call(
                named.volume.node,
                &ReleaseVolume { name: named.name.clone() },
                ACTION_TIME,
            ),
            false => Ok(()),
        }
    }

    fn forget(&self, named: &Named) -> Result<()> {
        let volume = &named.volume;
        named.propose(self.cluster, Action::Remove { epoch: volume.epoch })?;
        let peer = volume.storage.sides(volume.node).map(|(_, peer)| peer.node);
        for slot in [volume.node].into_iter().chain(peer) {
            let request = FreeDevices { name: named.name.clone(), volume: volume.clone() };
            if let Err(error) = self.call(slot, &request, ACTION_TIME) {
                self.progress(format!("cannot free the device on {error}"));
            }
        }
        Ok(())
    }

    fn remove(&self, name: &str) -> Result<String> {
        let named = catalog::latest(self.cluster, name)?;
        if let Some(job) = named.users(self.cluster).first() {
            bail!("job {job} uses it; remove that with `clusterctl service remove {job}`");
        }
        ensure!(!named.volume.is_in_repair, named.in_repair(self.cluster));
        self.release(&named)?;
        self.forget(&named)?;
        if named.volume.file_system.is_none() {
            return Ok(format!("removed the unfinished volume {name}"));
        }
        let devices = list::devices(self.cluster, &named).join(" and ");
        Ok(format!("removed volume {name}; its data remains in {devices}"))
    }

    fn replace(&self, name: &str, old: &str, to: &Location, overwrite: bool) -> Result<String> {
        let (config, named) = (&self.cluster.node.config, catalog::latest(self.cluster, name)?);
        let volume = &named.volume;
        let Storage::Mirror(mirror) = &volume.storage else { bail!("it is not a mirror") };
        // A node that has left the cluster has no name any more, and its successor may have it.
        let departed =
            mirror.replicas.iter().map(|it| it.node).find(|it| config.node(*it).is_none());
        let slot = match config.slot_of(old, "") {
            Ok(slot) if volume.storage.sides(slot).is_some() => slot,
            found => departed.map_or(found, Ok)?,
        };
        let kept = volume.survivor_of(slot)?;
        ensure!(config.slot_of(&to.node, "")? != kept.node, "{} has the other copy", to.node);
        let status = self.call(kept.node, &GetMirrors, ACTION_TIME)?.remove(name);
        ensure!(status.is_some_and(|it| it.has_data()), Refusal::LastCopy);
        if status.is_some_and(|it| it.own == Data::Consistent) {
            self.progress(format!(
                "the copy on {} has not met the other one since it started; if its disk had \
                 failed before, it lacks the writes since then",
                self.name(kept.node)
            ));
        }
        // A failed owner is fenced by its lease, and the new epoch and secret bar its writes.
        if volume.node == slot && self.is_alive(slot) {
            let is_running =
                |job: &u32| self.cluster.job(*job).is_some_and(|it| it.state() != JobState::Fenced);
            if let Some(job) = named.users(self.cluster).into_iter().find(is_running) {
                bail!("job {job} uses it on {old}; move that with `clusterctl job move`");
            }
            self.release(&named)?;
        }
        let (new, bytes) = self.inspect(name, to, overwrite)?;
        check_apart(&kept, &new)?;
        let needed = mirror.bytes;
        ensure!(bytes.is_none_or(|it| it >= needed), "the device has less than {needed} bytes");
        if let Some(path) = new.path.as_ref().filter(|_| !overwrite) {
            self.scan(new.node, path)?;
            ensure!(self.inspect(name, to, overwrite)?.0 == new, RENAMED);
        }
        let (node, secret) = (new.node, new_secret()?);
        let action = Action::Replace { revision: volume.revision, old: slot, new, secret };
        named.propose(self.cluster, action)?;
        self.initialize(&named, node)?;
        Ok(format!("the copy on {} is catching up; see `clusterctl volume list`", self.name(node)))
    }

    fn accept(&self, name: &str, node: &str, may_be_older: bool) -> Result<String> {
        let slot = self.cluster.node.config.slot_of(node, "")?;
        catalog::require_upgrade(self.cluster)?;
        let request = AcceptReplica { name: name.into(), may_be_older };
        let other = match self.call(slot, &request, FORMAT_TIME)? {
            true => "is kept as it is until you replace it",
            false => "catches up when it returns",
        };
        Ok(format!("volume {name} continues on {node}; the other copy {other}"))
    }

    /// Each step can be repeated, so the same command completes an interrupted growth.
    fn grow(&self, name: &str, bytes: Option<u64>) -> Result<String> {
        let named = catalog::latest(self.cluster, name)?;
        let volume = &named.volume;
        catalog::require_upgrade(self.cluster)?;
        ensure!(volume.file_system.is_some(), Refusal::Unformatted);
        ensure!(!volume.is_in_repair, named.in_repair(self.cluster));
        match &volume.storage {
            Storage::Mirror(mirror) => self.extend(&named, mirror, bytes)?,
            Storage::Disk { .. } => {
                ensure!(bytes.is_none(), "--size applies only to files; enlarge the disk instead");
            }
        }
        self.progress("growing the file system".into());
        let size = self.call(volume.node, &GrowFileSystem { name: name.into() }, FORMAT_TIME)?;
        Ok(format!("volume {name} has {} MiB", size >> 20))
    }

    fn extend(&self, named: &Named, mirror: &Mirror, bytes: Option<u64>) -> Result<()> {
        let (name, volume) = (&named.name, &named.volume);
        let is_larger = bytes.is_none_or(|it| it >= mirror.bytes);
        ensure!(is_larger, "it has {} MiB, and {}", mirror.bytes >> 20, Refusal::Smaller);
        let has_file = mirror.replicas.iter().any(|it| it.path.is_none());
        ensure!(!has_file || bytes.is_some(), "give its new size with --size");
        ensure!(has_file || bytes.is_none(), "--size applies only to copies without a device");
        let status = self.call(volume.node, &GetMirrors, ACTION_TIME)?.remove(name);
        let is_whole = volume.stale.is_none() && status.is_some_and(|it| it.is_in_sync());
        ensure!(is_whole, "it is degraded; wait until `clusterctl volume list` shows it as ok");
        let (least, mut most) = (bytes.unwrap_or(mirror.bytes), bytes.unwrap_or(u64::MAX));
        for Replica { node, .. } in &mirror.replicas {
            let request = MeasureReplica { name: name.clone(), bytes: least };
            most = most.min(self.call(*node, &request, ACTION_TIME)?);
            ensure!(most >= least, "the device on {} is too small; enlarge it", self.name(*node));
        }
        named.propose(self.cluster, Action::Grow { bytes: most })?;
        mirror.replicas.iter().try_for_each(|it| {
            self.progress(format!("extending the copy on {}", self.name(it.node)));
            self.call(it.node, &ExtendReplica { name: name.clone() }, FORMAT_TIME)
        })
    }

    fn unmount(&self, name: &str) -> Result<String> {
        let named = catalog::latest(self.cluster, name)?;
        let (node, epoch) = (named.volume.node, named.volume.epoch);
        ensure!(named.volume.is_in_repair, "`clusterctl volume mount` has not mounted it");
        match self.is_alive(node) {
            true if node == self.cluster.node.own() => {
                repair::end(self.cluster, name, |line| self.progress(line))?;
            }
            true => self.call(node, &EndRepair { name: name.into() }, FORMAT_TIME)?,
            false => named.propose(self.cluster, Action::Close { epoch })?,
        }
        Ok(format!("services can use volume {name} again"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_copies_cannot_share_a_node_or_a_disk() {
        let on = |node, name| Replica { node, path: Some(format!("/dev/disk/by-id/{name}")) };
        for name in ["wwn-0x1", "nvme-eui.1", "nvme-uuid.1", "dm-uuid-mpath-1"] {
            assert!(check_apart(&on(0, name), &on(1, name)).is_err(), "{name}");
            assert!(check_apart(&on(0, name), &on(1, "wwn-0x2")).is_ok(), "{name}");
        }
        assert!(check_apart(&on(0, "virtio-a"), &on(1, "virtio-a")).is_ok());
        assert!(check_apart(&on(0, "virtio-a"), &on(0, "virtio-b")).is_err());
    }
}
