//! Keeps stamping each mounted volume, and fails the service of one that does not take the write.
//!
//! Each volume has a thread that waits for its I/O, so that a hung disk delays nothing else.

use super::catalog::{self, Named};
use super::drbd::{Data, Resource, Status};
use super::stamper::{Order, Stamper};
use super::{owner, stamp};
use crate::cluster::{agreement, Cluster};
use crate::host::cgroup::Instance;
use crate::host::tasks;
use anyhow::Result;
use holon_cluster_state::volumes::{Stamp, Storage};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The intervals of stamps, of their log entries, and of the checks of a copy. The first two bound
/// the age of a snapshot that passes for a crashed copy, so `timescale` does not apply.
const STAMP_TIME: Duration = Duration::from_millis(500);
const RECORD_TIME: Duration = Duration::from_secs(3);
const CHECK_TIME: Duration = Duration::from_secs(5);
/// Longer than the 42 s after which DRBD drops a peer whose disk hangs.
const HUNG_TIME: Duration = Duration::from_secs(60);
/// The errors of a file system that has been aborted or shut down.
const FATAL: [i32; 3] = [libc::EIO, libc::EROFS, libc::ESHUTDOWN];

/// For the ID of each volume that has a thread, when its present write began.
static WRITES: Mutex<BTreeMap<u32, Option<Instant>>> = Mutex::new(BTreeMap::new());

/// The runs of services on this node, which have its volumes mounted.
pub(crate) trait Users: Clone + Send + 'static {
    /// The PID of the run's init, whose mount namespace has the volumes.
    fn init_pid(&self, run: Instance) -> Option<i32>;
    /// Ends the run as a failure, without waiting.
    fn fail(&self, run: Instance, why: String);
}

pub(super) fn is_hung(cluster: &Cluster, named: &Named) -> bool {
    let began = WRITES.lock().get(&named.volume.id).copied().flatten();
    began.is_some_and(|it| it.elapsed() >= cluster.node.time(HUNG_TIME))
}

pub(crate) fn start_probes(cluster: &Arc<Cluster>, users: impl Users) -> Result<()> {
    let (cluster, changes) = (cluster.clone(), agreement::watch(cluster));
    let run = move || loop {
        let volumes = catalog::all(&cluster);
        for named in volumes.iter().filter(|it| is_here(&cluster, it)) {
            supervise(&cluster, &users, named);
        }
        if !(volumes.is_empty() && changes.recv().is_ok()) {
            std::thread::sleep(STAMP_TIME);
        }
    };
    std::thread::Builder::new().name("volume-probes".into()).spawn(run)?;
    Ok(())
}

fn is_here(cluster: &Cluster, named: &Named) -> bool {
    let (own, volume) = (cluster.node.own(), &named.volume);
    volume.file_system.is_some() && (volume.node == own || volume.storage.sides(own).is_some())
}

fn supervise(cluster: &Arc<Cluster>, users: &impl Users, named: &Named) {
    let id = named.volume.id;
    let is_watched = WRITES.lock().contains_key(&id);
    if !is_watched {
        WRITES.lock().entry(id).or_default();
        let (cluster, users, name) = (cluster.clone(), users.clone(), named.name.clone());
        if !tasks::spawn(move || watch(&cluster, &users, &name, id)) {
            WRITES.lock().remove(&id);
        }
    }
    // A suspended mirror waits for the log, and no other node has what a degraded one has.
    let resource = Resource::of(&cluster.node.config, named);
    let is_stale = |it: &Resource<'_>| named.volume.stale == Some(it.peer);
    if resource.is_some_and(|it| is_stale(&it) || it.is(|it| it.is_suspended)) {
        if let Some(Some(began)) = WRITES.lock().get_mut(&id) {
            *began = Instant::now();
        }
    }
    if let Some((run, _)) = owner::user(named).filter(|_| is_hung(cluster, named)) {
        users.fail(run, format!("its volume {} does not complete writes", named.name));
    }
}

fn watch(cluster: &Arc<Cluster>, users: &impl Users, name: &str, id: u32) {
    let is_due = |at: Option<Instant>, time| at.is_none_or(|it| it.elapsed() >= time);
    let (mut recorded_at, mut checked_at, mut unrecorded) = (None, None, None);
    // The thread that waits for the log has a second reference.
    let recording = Arc::new(());
    let mut stamper = Stamper::default();
    let find = || catalog::find(cluster, name).ok().filter(|it| it.volume.id == id);
    while let Some(named) = find().filter(|it| is_here(cluster, it)) {
        match (&unrecorded, probe(cluster, users, &named, &mut stamper)) {
            // The other copy has gone, and the log needs its last stamp before it returns.
            (Some((_, (_, true))), Some((_, false))) => recorded_at = None,
            (_, Some(stamp)) => {
                if has_moved(&named, cluster.node.own(), stamp.0) {
                    recorded_at = None;
                }
                unrecorded = Some((named.clone(), stamp));
            }
            (_, None) => {}
        }
        let is_time = is_due(recorded_at, RECORD_TIME) && Arc::strong_count(&recording) == 1;
        if let Some((named, (stamp, is_shared))) = unrecorded.take_if(|_| is_time) {
            let (cluster, recording) = (cluster.clone(), recording.clone());
            tasks::spawn(move || {
                // The next stamp takes its place.
                let _ = stamp::record(&cluster, &named, stamp, is_shared);
                drop(recording);
            });
            recorded_at = Some(Instant::now());
        }
        if is_due(checked_at, CHECK_TIME) {
            check_copy(cluster, &named);
            checked_at = Some(Instant::now());
        }
        std::thread::sleep(STAMP_TIME);
    }
    WRITES.lock().remove(&id);
}

/// Whether the stamp has a new place. Once its old block is reused, both copies look restored.
fn has_moved(named: &Named, own: u32, stamp: Stamp) -> bool {
    named.volume.stamps.get(&own).is_some_and(|it| it.offset != stamp.offset)
}

/// Stamps a volume that a service has here. For a mirror, returns the stamp and whether it has
/// reached the other copy.
fn probe(
    cluster: &Cluster,
    users: &impl Users,
    named: &Named,
    stamper: &mut Stamper,
) -> Option<(Stamp, bool)> {
    let (volume, own) = (&named.volume, cluster.node.own());
    let (run, epoch) = owner::user(named).filter(|(_, epoch)| *epoch == volume.epoch)?;
    let init_pid = users.init_pid(run)?;
    let resource = Resource::of(&cluster.node.config, named);
    let has_peer = |it: Status| it.is_connected && it.peer != Data::Failed;
    let is_shared = || resource.as_ref().is_some_and(|it| it.is(has_peer));
    let known = volume.stamps.get(&own).filter(|it| it.epoch == epoch);
    let (last, was_shared) = (Stamp { epoch, ..known.copied().unwrap_or_default() }, is_shared());
    WRITES.lock().insert(volume.id, Some(Instant::now()));
    let (name, device) = (named.name.clone(), named.device());
    let is_mirror = matches!(volume.storage, Storage::Mirror(_));
    let logged = is_mirror.then(|| stamp::logged_offsets(named));
    let result = stamper.write(&Order { init_pid, name, device, id: volume.id, last, logged });
    WRITES.lock().insert(volume.id, None);
    let stamp = match result {
        Ok(stamp) => stamp?,
        Err(code) if FATAL.contains(&code) => {
            let error = io::Error::from_raw_os_error(code);
            users.fail(run, format!("its volume {} has failed: {error}", named.name));
            return None;
        }
        // The file is gone and the volume is full, say. Other data may now be in its block.
        Err(_) => Stamp { epoch, count: last.count.saturating_add(1), offset: 0 },
    };
    is_mirror.then(|| (stamp, was_shared && is_shared()))
}

/// Finds an idle copy that was restored together with the memory of its machine, and has thus not
/// been started since. The keeper acts on the verdict, and reports a disk that cannot be read.
fn check_copy(cluster: &Cluster, named: &Named) {
    let resource = Resource::of(&cluster.node.config, named);
    let Some(resource) = resource.filter(|it| it.is(Status::has_data)) else { return };
    let _ = resource.backing().record_size();
    let is_idle = resource.is(|it| !it.is_primary && !it.peer_is_primary);
    if is_idle && stamp::is_older(cluster, named, &resource).unwrap_or(false) {
        let _ = Named::during_turn(cluster, &named.name, |it| stamp::verify(cluster, it));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::volume::drbd::tests::mirror;

    #[test]
    fn a_stamp_that_has_left_its_block_is_noticed() {
        let (mut named, known) = (mirror(0, None), Stamp { epoch: 1, count: 1, offset: 4096 });
        named.volume.stamps.insert(0, known);
        let later = [4096, 8192, 0].map(|offset| Stamp { count: 2, offset, ..known });
        assert_eq!(later.map(|it| has_moved(&named, 0, it)), [false, true, true]);
    }
}
