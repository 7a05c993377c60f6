//! Takes volumes for a run of a job, and gives them up after it.

use super::catalog::{self, Named};
use super::device::{self, wait};
use super::drbd::{Data, Resource, Status};
use super::mount::{self, Target};
use super::requests::ReleaseVolume;
use super::reservation::Disk;
use super::{probe, recovery, stamp};
use crate::cluster::failover::takeover;
use crate::cluster::nodes::vitals;
use crate::cluster::record::JobRecord;
use crate::cluster::{agreement, Cluster};
use crate::host::cgroup::{self, Instance};
use crate::rpc::{ACTION_TIME, QUERY_TIME};
use anyhow::{bail, ensure, Context, Result};
use holon_cluster_state::volumes::{id_of, is_granted, Action, Refusal};
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{fs, io};

/// How long the unmount after a run may take to write its dirty pages.
const UNMOUNT_TIME: Duration = Duration::from_secs(20);
/// How long a copy that has just been started waits for the other one.
const CONNECT_TIME: Duration = Duration::from_secs(15);
/// Stands for the run while this node has a volume without a job. No job has this number.
const NO_JOB: Instance = Instance { job: 0, restarts: 0 };

/// Why this node could not mount the volumes after their owner has gone.
pub(crate) fn problem_here(cluster: &Cluster, names: &[String]) -> Option<String> {
    names.iter().find_map(|name| {
        let Ok(named) = catalog::find(cluster, name) else {
            return Some(format!("volume {name} does not exist"));
        };
        if named.volume.is_in_repair {
            return Some(format!("volume {name}: {}", named.in_repair(cluster)));
        }
        check(cluster, &named).err().map(|why| format!("volume {name}: {why}"))
    })
}

fn check(cluster: &Cluster, named: &Named) -> Result<()> {
    ensure!(named.volume.file_system.is_some(), Refusal::Unformatted);
    ensure!(named.volume.is_current_on(cluster.node.own()), Refusal::NoCopy);
    ensure!(!probe::is_hung(cluster, named), "its disk does not answer; see `dmesg`");
    match Resource::of(&cluster.node.config, named) {
        Some(resource) => {
            ensure!(!stamp::is_restored(named), stamp::Restored);
            ensure!(resource.is(Status::has_data), "the node's copy is stopped or behind");
            ensure!(
                resource.is(|it| resource.is_complete(it.own)),
                "the copy on {} may be newer; start that node, or continue without it with {}",
                cluster.node.config.name(resource.peer),
                named.accept_command(cluster, cluster.node.own(), false)
            );
        }
        None => ensure!(fs::exists(named.device())?, "{} is missing", named.device()),
    }
    Ok(())
}

/// Takes a job's volumes, and mounts them in its init before any other process runs there.
pub(crate) fn attach(
    cluster: &Arc<Cluster>,
    record: &JobRecord,
    instance: Instance,
    init_pid: i32,
) -> Result<()> {
    if record.volumes().is_empty() {
        return Ok(());
    }
    let (target, own) = (Target::open(init_pid)?, cluster.node.own());
    let Instance { job, restarts } = instance;
    if record.home == own
        && !agreement::read(cluster, |it| is_granted(&it.runs, own, job, restarts))
    {
        ensure!(takeover::is_accepted(cluster, record), "a majority has not accepted the job");
    }
    record.volumes().iter().try_for_each(|name| {
        attach_one(cluster, name, record, instance, &target)
            .with_context(|| format!("volume {name}"))
    })
}

fn attach_one(
    cluster: &Cluster,
    name: &str,
    record: &JobRecord,
    instance: Instance,
    target: &Target,
) -> Result<()> {
    let start = Instant::now();
    let mut named = catalog::latest(cluster, name)?;
    let turn = named.turn();
    let _turn = turn.try_lock_for(cluster.node.time(ACTION_TIME)).context("it is busy")?;
    ensure!(named.permits(record), "it belongs to another user");
    ensure!(!named.volume.is_in_repair, named.in_repair(cluster));
    if let Some(other) = named.volume.job.filter(|job| *job != record.job) {
        // The record of a job that has just started may not have arrived yet.
        let is_new = cluster.job(other).is_none()
            && agreement::read(cluster, |it| it.runs.get(other).is_some());
        ensure!(!is_new && !named.users(cluster).contains(&other), "job {other} uses it");
    }
    let (epoch, node) = (named.volume.epoch, cluster.node.own());
    let action = Action::Take { epoch, node, job: record.job, run: instance.restarts };
    take(cluster, &mut named, instance, action)?;
    let taken = start.elapsed();
    make_writable(cluster, &named)?;
    let kind = named.file_system()?;
    let writable = start.elapsed();
    let mount = mount::detached(&named.device(), &kind, false)?;
    mount::adopt_if_empty(&mount, &record.account)?;
    if named.volume.stamps.is_empty() {
        // This fails during an upgrade, after which the probe logs the first stamp.
        let _ = stamp::renew(cluster, &named, &mount);
    }
    target.insert(name, &mount)?;
    log::info!(
        "volume {name}: mounted for job {instance} in {:.1?} (taken after {taken:.1?}, writable \
         after {writable:.1?})",
        start.elapsed()
    );
    Ok(())
}

/// Takes a volume that no service is using, whatever is on it. The caller has its turn. Unless it
/// `is_repair`, the keeper releases the volume after that turn.
pub(super) fn open(cluster: &Cluster, named: &mut Named, is_repair: bool) -> Result<()> {
    catalog::require_upgrade(cluster)?;
    if let Some(job) = named.active_user(cluster) {
        bail!("job {job} uses it; stop that with `clusterctl service stop`");
    }
    let (previous, epoch, node) = (named.volume.node, named.volume.epoch, cluster.node.own());
    let is_reopened = is_repair && previous == node;
    ensure!(!named.volume.is_in_repair || is_reopened, named.in_repair(cluster));
    ensure!(named.volume.is_current_on(node), "this node has no current copy of it");
    if previous != node && is_alive(cluster, previous) {
        // A service may just have started there, and must not lose it by force.
        cluster.call(previous, &ReleaseVolume { name: named.name.clone() }, ACTION_TIME)?;
    }
    take(cluster, named, NO_JOB, Action::Open { epoch, node, is_repair })?;
    make_writable(cluster, named)
}

/// Makes this node the owner in the log, with an `action` that raises the epoch.
fn take(cluster: &Cluster, named: &mut Named, instance: Instance, action: Action) -> Result<()> {
    await_unmount(cluster, named)?;
    await_previous_owner(cluster, named)?;
    check(cluster, named)?;
    // A virtual machine can be restored with its memory, in which the copy is running.
    stamp::verify(cluster, named)?;
    named.propose(cluster, action)?;
    named.volume.epoch += 1;
    named.write_file("user", &format!("{instance} {}", named.volume.epoch))
}

/// Promotes the copy or preempts the reservation.
fn make_writable(cluster: &Cluster, named: &Named) -> Result<()> {
    if let Some(resource) = Resource::of(&cluster.node.config, named) {
        return promote(cluster, named, &resource);
    }
    let (path, id) = (named.device(), named.volume.id);
    let disk = Disk::open(&path)?;
    // The last owner's key identifies a disk whose file system is damaged.
    if !disk.keys().is_ok_and(|keys| keys.iter().any(|it| id_of(*it) == id)) {
        named.identify(&path)?;
    }
    disk.take(named.key())
}

/// Whether a node is worth waiting for. Its kernel, and thus DRBD, can outlive its daemon or disk.
pub(super) fn is_alive(cluster: &Cluster, slot: u32) -> bool {
    cluster.is_up(slot) && !vitals::has_failed(cluster, slot)
}

/// Lets the previous owner write what it has not synced. Safety does not depend on it.
fn await_previous_owner(cluster: &Cluster, named: &Named) -> Result<()> {
    let (previous, name) = (named.volume.node, &named.name);
    let resource = Resource::of(&cluster.node.config, named);
    let is_demoted = || resource.as_ref().map(|it| it.is(|it| !it.peer_is_primary));
    if let Some(resource) = &resource {
        if resource.status().is_none() {
            recovery::start(cluster, named, resource)?;
        }
        // After a power loss, DRBD has to compare the copies first.
        let is_stale = !named.volume.is_current_on(cluster.node.own());
        wait(cluster.node.time(CONNECT_TIME), || {
            is_stale
                || !is_alive(cluster, resource.peer)
                || resource.is(|it| resource.is_complete(it.own))
        });
    }
    if previous != cluster.node.own() && is_alive(cluster, previous) && is_demoted() != Some(true) {
        let request = ReleaseVolume { name: name.clone() };
        if let Err(error) = cluster.call(previous, &request, ACTION_TIME) {
            log::warn!("volume {name}: taking it by force from its last owner: {error}");
        } else {
            wait(cluster.node.time(QUERY_TIME), || is_demoted() != Some(false));
        }
    }
    Ok(())
}

pub(super) fn promote(cluster: &Cluster, named: &Named, resource: &Resource<'_>) -> Result<()> {
    let attempt = || {
        if resource
            .is(|it| it.peer_is_primary || (it.is_connected && !is_alive(cluster, resource.peer)))
        {
            resource.disconnect()?;
        }
        resource.setup(&["primary"])
    };
    // The peer may have connected or promoted itself in between.
    attempt().or_else(|_| attempt())?;
    // DRBD does not run its handler for a peer that it already takes to be behind.
    let is_ahead = resource.is(|it| it.own == Data::UpToDate && !it.is_in_sync());
    if is_ahead && catalog::find(cluster, &named.name)?.volume.stale.is_none() {
        named.exclude(cluster, resource.peer)?;
    }
    Ok(())
}

/// The run for which this node has taken the volume, and the epoch, until it is released.
pub(super) fn user(named: &Named) -> Option<(Instance, u32)> {
    let text = fs::read_to_string(named.file("user")).ok()?;
    let (instance, epoch) = text.split_once(' ')?;
    Some((Instance::parse(instance)?, epoch.parse().ok()?))
}

/// Kills a run, and fails the I/O in which a suspended mirror keeps it from exiting.
pub(super) fn evict(cluster: &Cluster, named: &Named, instance: Instance) -> Result<()> {
    // This must come first: `resume-io` reports success for writes that only this copy has.
    match cgroup::kill(instance) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error.into()),
        _ => {}
    }
    let resource = Resource::of(&cluster.node.config, named);
    let Some(resource) = resource.filter(|it| it.is(|it| it.is_suspended)) else { return Ok(()) };
    resource.abandon(cluster.node.time(UNMOUNT_TIME))
}

/// Waits until this node has no mount of the volume, and releases it. The caller has its turn.
pub(super) fn await_unmount(cluster: &Cluster, named: &Named) -> Result<()> {
    let path = named.device();
    let is_free = || wait(cluster.node.time(UNMOUNT_TIME), || !device::is_busy(&path));
    if !is_free() {
        let is_stuck =
            Resource::of(&cluster.node.config, named).is_some_and(|it| it.is(|it| it.is_suspended));
        let busy = || format!("{path} is still mounted on {}", cluster.node.name());
        let (instance, _) = user(named).filter(|_| is_stuck).with_context(busy)?;
        evict(cluster, named, instance)?;
        ensure!(is_free(), busy());
    }
    demote(cluster, named)
}

/// Releases a volume that is not mounted. The caller has its turn.
pub(super) fn demote(cluster: &Cluster, named: &Named) -> Result<()> {
    let resource = Resource::of(&cluster.node.config, named);
    if let Some(resource) = resource.filter(|it| it.is(|it| it.is_primary)) {
        resource.demote()?;
        // Only a restart clears the remains of a suspension or an eviction.
        if resource.is(|it| it.is_suspended || (it.is_standalone && it.own == Data::Failed)) {
            resource.stop()?;
        }
    }
    for extension in ["user", "lent"] {
        // It is missing if the volume has been released before.
        let _ = fs::remove_file(named.file(extension));
    }
    Ok(())
}

/// Waits for the unmount that the end of a job's init causes, and releases the volumes.
pub(crate) fn release(cluster: &Cluster, names: &[String]) -> Result<()> {
    for name in names {
        let named = catalog::find(cluster, name)?;
        let turn = named.turn();
        let _turn = turn.try_lock_for(cluster.node.time(UNMOUNT_TIME)).context("it is busy")?;
        let named = catalog::find(cluster, name)?;
        ensure!(!named.volume.is_in_repair, named.in_repair(cluster));
        await_unmount(cluster, &named)?;
    }
    Ok(())
}
